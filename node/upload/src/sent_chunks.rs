//! Keeps the chunks of a client's uploads, as the base of its next patches. Losing them costs only bytes, so no
//! failure here fails an upload. All functions do blocking I/O.

use std::collections::HashSet;
use std::io;
use std::time::SystemTime;

use baton_files::access::FileAccess;
use baton_mesh::chunk::ChunkRef;

use crate::base::CHUNK_BYTES_MIN;
use crate::cache::{CacheKind, FILE_BYTES_MIN, UploadCache};
use crate::upload::Upload;

/// Disk space for one upload: half of the cache, so that a second mesh still finds the version before.
const UPLOAD_BYTES_MAX: u64 = 256 * 1024 * 1024;

impl Upload {
    pub(crate) fn open_cache(&self) -> Option<UploadCache> {
        let cache = UploadCache::open(self.cache_directory.as_ref()?, CacheKind::Client).ok()?;
        // In a checkout, git would otherwise add the cache to the sources of a build.
        FileAccess::Private.write(cache.directory.join(".gitignore"), "*\n").ok().map(|()| cache)
    }

    /// Copies the list and the files into the cache. If they do not fit, the `changed` chunks go first, because they
    /// are the most likely to change again.
    pub(crate) fn keep_chunks(&self, cache: &UploadCache, changed: &[ChunkRef]) -> io::Result<()> {
        let (cached, mut kept) = (HashSet::<_>::from_iter(cache.hashes()), HashSet::new());
        let mut kept_bytes = 0;
        cache.check_disk_space(self.total_bytes.min(UPLOAD_BYTES_MAX))?;
        let chunks = self.pieces.iter().chain(changed).chain(&self.chunks);
        for chunk in chunks.filter(|chunk| chunk.len >= CHUNK_BYTES_MIN) {
            let bytes = FILE_BYTES_MIN.max(chunk.len.into());
            if kept_bytes + bytes > UPLOAD_BYTES_MAX {
                break;
            } else if !kept.insert(chunk.hash) {
                continue;
            }
            kept_bytes += bytes;
            // A release file may lack chunks that the servers have.
            if !cached.contains(&chunk.hash)
                && let Ok(bytes) = self.read(chunk)
            {
                cache.put(&[bytes])?;
            }
        }
        cache.trim_except(SystemTime::now(), (&kept, kept_bytes)).map(drop)
    }
}
