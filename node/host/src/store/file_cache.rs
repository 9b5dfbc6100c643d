//! LRU cache of open files that have several chunks. Reading or writing a chunk takes microseconds,
//! and opening the file each time would double that cost.

use std::collections::BTreeMap;
use std::fs::File;
use std::sync::{Arc, Mutex, PoisonError};

use baton_base::id::ReleaseId;

use baton_files::error::StoreError;

/// Limit on open files. A process usually gets 1024 descriptors, and also needs them for sockets.
const OPEN_MAX: usize = 256;

/// Key of an open file: its release, the purpose that it was opened for, and its position in the
/// manifest.
pub(super) type FileKey = (ReleaseId, OpenMode, usize);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum OpenMode {
    Write,
    Read,
}

#[derive(Debug, Default)]
pub(super) struct FileCache(Mutex<CacheState>);

#[derive(Debug, Default)]
struct CacheState {
    /// Open files, each with the time of its last use.
    files: BTreeMap<FileKey, (u64, Arc<File>)>,
    /// Logical clock, which advances on every use.
    clock: u64,
}

impl FileCache {
    /// Returns the file of `key`. Calls `open` if the file is not open yet.
    pub fn get(
        &self,
        key: FileKey,
        open: impl FnOnce() -> Result<File, StoreError>,
    ) -> Result<Arc<File>, StoreError> {
        if let Some(file) = self.lock().touch(key) {
            return Ok(file);
        }
        // Do not hold the lock while opening, because the disk may be slow.
        let file = Arc::new(open()?);
        Ok(self.lock().insert(key, file))
    }

    /// Closes all files of a release that is moved or removed.
    pub fn close(&self, release: ReleaseId) {
        self.lock().files.retain(|(owner, ..), _| *owner != release);
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, CacheState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl CacheState {
    fn touch(&mut self, key: FileKey) -> Option<Arc<File>> {
        self.clock += 1;
        let (last_used, file) = self.files.get_mut(&key)?;
        *last_used = self.clock;
        Some(Arc::clone(file))
    }

    fn insert(&mut self, key: FileKey, file: Arc<File>) -> Arc<File> {
        if self.files.len() >= OPEN_MAX {
            let oldest = self.files.iter().min_by_key(|(_, (last_used, _))| *last_used);
            if let Some(oldest) = oldest.map(|(key, _)| *key) {
                self.files.remove(&oldest);
            }
        }
        self.clock += 1;
        self.files.insert(key, (self.clock, Arc::clone(&file)));
        file
    }
}
