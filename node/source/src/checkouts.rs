//! Temporary directories for sources, which only their owner can enter.
//!
//! A command holds a lock on its directory. So one without a lock was left by a command that was killed, or by a power cut.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use tempfile::TempDir;

use baton_api::exit::Failed;
use baton_files::access::{self, Access};

/// Place of the directories.
pub const CHECKOUTS: &str = "/var/tmp";

const PREFIX: &str = "baton-checkout-";

/// Time for which a directory stays without a lock, because its command may be about to take that.
const LOCKED_WITHIN: Duration = Duration::from_secs(10);

/// The same for a directory of version 0.4.0 or older, whose commands take no lock.
const OLDER_COMMAND_ENDS_WITHIN: Duration = Duration::from_secs(24 * 3600);

/// Directory that vanishes when it is dropped.
#[derive(Debug)]
pub struct Temporary {
    directory: TempDir,
    _lock: File,
}

impl Temporary {
    /// Returns the path of the directory.
    pub fn path(&self) -> &Path {
        self.directory.path()
    }
}

/// Makes a directory, and deletes those that earlier commands have left.
pub fn temporary_directory() -> Result<Temporary, Failed> {
    delete_abandoned();
    let made = access::temporary_directory(CHECKOUTS, PREFIX).and_then(|directory| {
        let lock = File::open(&directory)?;
        lock.lock().map(|()| Temporary { directory, _lock: lock })
    });
    made.map_err(|error| Failed::refused(format!("{CHECKOUTS}: {error}")))
}

/// Deletes the directories of this user that no command has any more. Blocks.
pub fn delete_abandoned() {
    for entry in fs::read_dir(CHECKOUTS).into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with(PREFIX) && is_abandoned(&entry.path()) {
            // Another command may do the same.
            let _ = baton_files::remove::tree(entry.path());
        }
    }
}

fn is_abandoned(path: &Path) -> bool {
    let own = |it: &fs::Metadata| it.is_dir() && it.uid() == rustix::process::geteuid().as_raw();
    let Some(found) = path.symlink_metadata().ok().filter(own) else { return false };
    let is_private = found.mode() & 0o777 == Access::Private.directory_mode();
    let stays_for = if is_private { LOCKED_WITHIN } else { OLDER_COMMAND_ENDS_WITHIN };
    found.modified().is_ok_and(|at| at.elapsed().is_ok_and(|age| age >= stays_for))
        && File::open(path).is_ok_and(|it| it.try_lock().is_ok())
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn the_directory_of_a_killed_command_is_deleted_and_that_of_a_living_one_stays() {
        let (living, Temporary { directory, _lock: lock }) =
            (temporary_directory().unwrap(), temporary_directory().unwrap());
        drop(lock);
        for path in [living.path(), directory.path()] {
            File::open(path).unwrap().set_modified(SystemTime::now() - 2 * LOCKED_WITHIN).unwrap();
        }
        delete_abandoned();
        assert!(living.path().exists() && !directory.path().exists());
    }
}
