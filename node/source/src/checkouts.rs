//! Temporary directories for checkouts and downloads. Only their owner can enter them.
//!
//! A running command holds a lock on its directory. An unlocked directory was therefore left behind
//! by a killed command or a power cut, and can be deleted.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use tempfile::TempDir;

use baton_api::exit::CommandError;
use baton_files::access::{self};

pub const CHECKOUTS_DIR: &str = "/var/tmp";

pub(crate) const PREFIX: &str = "baton-checkout-";

/// A new directory is kept this long without a lock, because its command may be about to lock it.
const LOCK_GRACE_PERIOD: Duration = Duration::from_secs(10);

/// Locked temporary directory that is deleted on drop.
#[derive(Debug)]
pub struct CheckoutDir {
    directory: TempDir,
    _lock: File,
}

impl CheckoutDir {
    pub fn path(&self) -> &Path {
        self.directory.path()
    }
}

/// Creates a locked directory, after deleting those that earlier commands have abandoned.
pub fn temporary_directory() -> Result<CheckoutDir, CommandError> {
    temporary_directory_in(CHECKOUTS_DIR.as_ref())
}

pub(crate) fn temporary_directory_in(parent: &Path) -> Result<CheckoutDir, CommandError> {
    delete_abandoned_in(parent);
    let result = access::temporary_directory(parent, PREFIX).and_then(|directory| {
        let lock = File::open(&directory)?;
        lock.lock().map(|()| CheckoutDir { directory, _lock: lock })
    });
    result.map_err(|error| CommandError::refused(format!("{}: {error}", parent.display())))
}

/// Deletes this user's directories that no running command uses. Does blocking I/O.
pub fn delete_abandoned() {
    delete_abandoned_in(CHECKOUTS_DIR.as_ref());
}

fn delete_abandoned_in(parent: &Path) {
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with(PREFIX) && is_abandoned(&entry.path()) {
            // Another command may be deleting it at the same time.
            let _ = baton_files::remove::tree(entry.path());
        }
    }
}

fn is_abandoned(path: &Path) -> bool {
    let is_our_directory = |metadata: &fs::Metadata| {
        metadata.is_dir() && metadata.uid() == rustix::process::geteuid().as_raw()
    };
    let Some(metadata) = path.symlink_metadata().ok().filter(is_our_directory) else {
        return false;
    };
    metadata.modified().is_ok_and(|at| at.elapsed().is_ok_and(|age| age >= LOCK_GRACE_PERIOD))
        && File::open(path).is_ok_and(|it| it.try_lock().is_ok())
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn abandoned_directory_is_deleted_and_locked_one_is_kept() {
        let (living, CheckoutDir { directory, _lock: lock }) =
            (temporary_directory().unwrap(), temporary_directory().unwrap());
        drop(lock);
        for path in [living.path(), directory.path()] {
            File::open(path)
                .unwrap()
                .set_modified(SystemTime::now() - 2 * LOCK_GRACE_PERIOD)
                .unwrap();
        }
        delete_abandoned();
        assert!(living.path().exists() && !directory.path().exists());
    }
}
