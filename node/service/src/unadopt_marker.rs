//! Mark of a `baton unadopt` that has begun. The command holds a lock on it, so the daemon can tell whether it still runs.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use super::adopted::AdoptionRecord;
use baton_files::access::FileAccess;

/// Name of the mark, in the directory with the state of the service.
const FILE: &str = "leaving";

/// Mark that this process holds. It stays on the disk until [`Self::remove`].
pub struct UnadoptMarker {
    path: PathBuf,
    _lock: File,
}

impl UnadoptMarker {
    /// Sets the mark, or takes over that of an interrupted command.
    pub fn acquire(state_dir: &Path) -> io::Result<Self> {
        FileAccess::Private.ensure_directory(state_dir)?;
        let path = state_dir.join(FILE);
        let file = FileAccess::Private.open_or_create(&path)?;
        file.lock()?;
        File::open(state_dir)?.sync_all()?;
        Ok(Self { path, _lock: file })
    }

    /// Removes the mark.
    pub fn remove(self) -> io::Result<()> {
        fs::remove_file(self.path)
    }

    /// Whether the directory of a service has the mark.
    pub fn exists(state_dir: &Path) -> bool {
        state_dir.join(FILE).exists()
    }

    /// Returns whether a command has begun, and has ended before its work was done. An older baton sets no mark.
    pub(crate) fn is_interrupted(state_dir: &Path) -> bool {
        match File::open(state_dir.join(FILE)) {
            Ok(mark) => !matches!(mark.try_lock_shared(), Err(TryLockError::WouldBlock)),
            Err(_) => AdoptionRecord::load(state_dir).is_some_and(|it| it.is_unadopting),
        }
    }
}
