//! Keeps the chunks of a client's uploads, as the base of its next patches. Losing them costs only bytes, so no
//! failure here fails an upload. All functions do blocking I/O.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use baton_files::access::FileAccess;
use baton_files::paths;
use baton_mesh::chunk::ChunkRef;

use crate::base::CHUNK_BYTES_MIN;
use crate::cache::{CacheKind, FILE_BYTES_MIN, UploadCache};
use crate::upload::Upload;

/// Disk space for one upload: half of the cache, so that a second mesh still finds the version before.
const UPLOAD_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// Returns the directory of this user's cache, unless it lies in the `source`, whose files it would change.
pub(crate) fn directory_for(source: &Path) -> Option<PathBuf> {
    paths::upload_cache_dir().filter(|cache| paths::path_below(source, cache).is_none())
}

impl Upload {
    pub(crate) fn open_cache(&self) -> Option<UploadCache> {
        let cache = UploadCache::open(self.cache_directory.as_ref()?, CacheKind::Client).ok()?;
        // In a checkout, git would otherwise add the cache to the sources of a build.
        FileAccess::Private.write(cache.directory.join(".gitignore"), "*\n").ok().map(|()| cache)
    }

    /// Copies the list and the files into the cache. If they do not fit, the `changed` chunks go first, because they
    /// are the most likely to change again.
    pub(crate) fn keep_chunks(&self, cache: &UploadCache, changed: &[ChunkRef]) -> io::Result<()> {
        let (mut seen, mut free_bytes) = (BTreeSet::new(), UPLOAD_BYTES_MAX);
        cache.check_disk_space(self.total_bytes.min(UPLOAD_BYTES_MAX))?;
        let chunks = self.pieces.iter().chain(changed).chain(&self.chunks);
        for chunk in chunks.filter(|chunk| chunk.len >= CHUNK_BYTES_MIN && seen.insert(chunk.hash))
        {
            let Some(rest) = free_bytes.checked_sub(FILE_BYTES_MIN.max(chunk.len.into())) else {
                break;
            };
            free_bytes = rest;
            // A release file may lack chunks that the servers have.
            if !cache.touch(chunk.hash)
                && let Ok(bytes) = self.read(chunk)
            {
                cache.put(&[bytes])?;
            }
        }
        cache.trim(SystemTime::now()).map(drop)
    }
}
