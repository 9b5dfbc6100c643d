//! Adoption of a service that a systemd unit runs already, and its end.
//!
//! * [`AdoptionRecord`]: the release that the service's own directory holds
//! * [`files`]: comparison of that directory with a release, and its renewal

pub mod changes;
pub mod files;

use std::io;
use std::path::{Path, PathBuf};

use baton_base::id::ReleaseId;

use crate::directory::{GroupDirectory, persist};
use baton_files::access::FileAccess;
use baton_host::config::UnitConfig;
use baton_host::store::write_atomically;

/// End of the name of the link to the release that adopted workers run, after the name of their group.
pub const WORKERS_LINK: &str = "+workers";

/// File in the directory of a group's state on a node.
const RECORD_FILE: &str = "own-files";

/// Word that follows the release in the file if baton is to leave the service.
const UNADOPTING_MARKER: &str = "leaves";

/// Release that the service's own directory holds. Processes that see no other files run this release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AdoptionRecord {
    /// Release with the same files.
    pub release: ReleaseId,
    /// Whether the service is to run from its own files after its next start, because baton leaves it.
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

    /// Writes the record, durably.
    ///
    /// # Errors
    /// The disk fails.
    pub fn store(self, dir: &Path) -> io::Result<()> {
        FileAccess::Private.ensure_directory(dir)?;
        let leaves = if self.is_unadopting { UNADOPTING_MARKER } else { "" };
        let text = format!("{} {leaves}\n", self.release);
        write_atomically(&dir.join(RECORD_FILE), text.as_bytes()).map_err(io::Error::other)
    }

    /// Returns the files that somebody has changed in the service's own directory since the record was written. The
    /// release of the record may be deleted by now, so the times of the files decide.
    ///
    /// # Errors
    /// There is no record, or the directory cannot be read.
    pub fn changed_files(dir: &Path, unit: &UnitConfig) -> io::Result<Vec<PathBuf>> {
        let since = dir.join(RECORD_FILE).metadata()?.modified()?;
        let directory = GroupDirectory::new(&unit.directory, &unit.persist);
        let mut written = files::written_after(&unit.directory, &persist::paths(unit), since)?;
        written.retain(|path| !directory.is_view_link(&unit.directory.join(path)));
        Ok(written)
    }

    /// Removes the record.
    ///
    /// # Errors
    /// The disk fails.
    pub fn remove(dir: &Path) -> io::Result<()> {
        match std::fs::remove_file(dir.join(RECORD_FILE)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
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
