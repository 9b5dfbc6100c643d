//! Adoption: baton takes over a service that a systemd unit already runs, and can hand it back
//! later.
//!
//! The service's "own directory" is the one that it ran from before the adoption.
//!
//! - [`AdoptionRecord`]: records which release matches that directory
//! - [`files`]: compares the directory with a release, and updates it from one
//! - [`changes`]: warns about files that were edited there since the adoption

pub mod changes;
pub mod files;

use std::io;
use std::path::{Path, PathBuf};

use baton_base::id::ReleaseId;
use baton_files::remove::remove_file_if_exists;

use crate::directory::{GroupDirectory, persist};
use baton_files::access::FileAccess;
use baton_host::config::UnitConfig;
use baton_host::store::write_atomically;

/// Suffix after the group name that forms the name of the link to the release that adopted workers
/// run.
pub const WORKERS_LINK: &str = "+workers";

/// Name of the record in the group's state directory.
const RECORD_FILE: &str = "own-files";

/// Follows the release id in the record while the service is being unadopted.
const UNADOPTING_MARKER: &str = "leaves";

/// Records which release matches the adopted service's own directory. A process that sees only that
/// directory runs this release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AdoptionRecord {
    pub release: ReleaseId,
    /// Whether baton is handing the service back, so that it runs from its own directory after its
    /// next start.
    pub is_unadopting: bool,
}

impl AdoptionRecord {
    /// Reads the record in the state directory of a group; `None` if the service was not adopted.
    pub fn load(dir: &Path) -> Option<Self> {
        let text = std::fs::read_to_string(dir.join(RECORD_FILE)).ok()?;
        let mut fields = text.split_whitespace();
        let release = fields.next()?.parse().ok()?;
        Some(Self { release, is_unadopting: fields.next() == Some(UNADOPTING_MARKER) })
    }

    /// Writes the record durably.
    pub fn store(self, dir: &Path) -> io::Result<()> {
        FileAccess::Private.ensure_directory(dir)?;
        let suffix = if self.is_unadopting { UNADOPTING_MARKER } else { "" };
        let text = format!("{} {suffix}\n", self.release);
        write_atomically(&dir.join(RECORD_FILE), text.as_bytes()).map_err(io::Error::other)
    }

    /// Returns the files in the service's own directory that changed since the record was written.
    /// Compares modification times, because the recorded release may have been deleted.
    ///
    /// # Errors
    /// There is no record, or the directory cannot be read.
    pub fn changed_files(dir: &Path, unit: &UnitConfig) -> io::Result<Vec<PathBuf>> {
        let adopted_at = dir.join(RECORD_FILE).metadata()?.modified()?;
        let directory = GroupDirectory::new(&unit.directory, &unit.persist);
        let mut changed_paths =
            files::written_after(&unit.directory, &persist::paths(unit), adopted_at)?;
        changed_paths.retain(|path| !directory.is_view_link(&unit.directory.join(path)));
        Ok(changed_paths)
    }

    pub fn remove(dir: &Path) -> io::Result<()> {
        remove_file_if_exists(dir.join(RECORD_FILE))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_round_trips() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(AdoptionRecord::load(dir.path()), None);
        for leaves in [false, true] {
            let record = AdoptionRecord { release: ReleaseId([7; 32]), is_unadopting: leaves };
            record.store(dir.path()).unwrap();
            assert_eq!(AdoptionRecord::load(dir.path()), Some(record));
        }
        AdoptionRecord::remove(dir.path()).unwrap();
        assert_eq!(AdoptionRecord::load(dir.path()), None);
    }
}
