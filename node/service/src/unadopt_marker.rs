//! Marker file for a `baton unadopt` that has started. The command holds a lock on the file, so the
//! daemon can detect whether it is still running.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use super::adopted::AdoptionRecord;
use baton_files::access::FileAccess;

/// Name of the marker in the service's state directory.
const FILE: &str = "leaving";

/// Marker that this process has locked. It stays on disk until [`Self::remove`].
pub struct UnadoptMarker {
    path: PathBuf,
    _lock: File,
}

impl UnadoptMarker {
    /// Creates the marker, or takes over the marker of an interrupted command.
    pub fn acquire(state_dir: &Path) -> io::Result<Self> {
        FileAccess::Private.ensure_directory(state_dir)?;
        let path = state_dir.join(FILE);
        let file = FileAccess::Private.open_or_create(&path)?;
        file.lock()?;
        File::open(state_dir)?.sync_all()?;
        Ok(Self { path, _lock: file })
    }

    pub fn remove(self) -> io::Result<()> {
        fs::remove_file(self.path)
    }

    pub fn exists(state_dir: &Path) -> bool {
        state_dir.join(FILE).exists()
    }

    /// Returns whether an unadopt has started and exited before it was done. Older versions of
    /// baton create no marker.
    pub(crate) fn is_interrupted(state_dir: &Path) -> bool {
        match File::open(state_dir.join(FILE)) {
            Ok(marker) => !matches!(marker.try_lock_shared(), Err(TryLockError::WouldBlock)),
            Err(_) => AdoptionRecord::load(state_dir).is_some_and(|it| it.is_unadopting),
        }
    }
}
