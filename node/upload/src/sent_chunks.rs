//! Keeps the chunks of a client's uploads, as the base of its next patches. Losing them costs only bytes, so no
//! failure here fails an upload. All functions do blocking I/O.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::time::SystemTime;

use baton_mesh::chunk::ChunkRef;

use crate::base::CHUNK_BYTES_MIN;
use crate::cache::{CacheKind, FILE_BYTES_MIN, UploadCache};
use crate::upload::Upload;

/// Disk space for one upload: half of the cache, so that a second mesh still finds the version before.
const UPLOAD_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// Returns the directory of this user's cache, unless the user has no home.
pub(crate) fn default_directory() -> Option<PathBuf> {
    let path_from_env =
        |name| std::env::var_os(name).map(PathBuf::from).filter(|it| it.is_absolute());
    let caches =
        path_from_env("XDG_CACHE_HOME").or_else(|| Some(path_from_env("HOME")?.join(".cache")))?;
    Some(caches.join("baton/uploads"))
}

impl Upload {
    pub(crate) fn open_cache(&self) -> Option<UploadCache> {
        UploadCache::open(self.cache_directory.as_ref()?, CacheKind::Client).ok()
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
