//! Mark of a `baton unadopt` that has begun. The command holds a lock on it, so the daemon can tell whether it still runs.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use super::adopted::OwnFiles;
use baton_files::access::Access;

/// Name of the mark, in the directory with the state of the service.
const FILE: &str = "leaving";

/// Mark that this process holds. It stays on the disk until [`Self::end`].
pub struct Leaving {
    path: PathBuf,
    _lock: File,
}

impl Leaving {
    /// Sets the mark, or takes over that of an interrupted command.
    pub fn begin(state: &Path) -> io::Result<Self> {
        Access::Private.directory(state)?;
        let path = state.join(FILE);
        let file = Access::Private.kept_file(&path)?;
        file.lock()?;
        File::open(state)?.sync_all()?;
        Ok(Self { path, _lock: file })
    }

    /// Removes the mark.
    pub fn end(self) -> io::Result<()> {
        fs::remove_file(self.path)
    }

    /// Whether the directory of a service has the mark.
    pub fn has_begun(state: &Path) -> bool {
        state.join(FILE).exists()
    }

    /// Returns whether a command has begun, and has ended before its work was done. An older baton sets no mark.
    pub(crate) fn is_interrupted(state: &Path) -> bool {
        match File::open(state.join(FILE)) {
            Ok(mark) => !matches!(mark.try_lock_shared(), Err(TryLockError::WouldBlock)),
            Err(_) => OwnFiles::load(state).is_some_and(|it| it.leaves),
        }
    }
}
