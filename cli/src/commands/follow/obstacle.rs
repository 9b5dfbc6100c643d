//! Reason why this server cannot deploy what it follows. A file carries it to `baton doctor`.

use std::path::PathBuf;

use baton_protocol::id::GroupName;

use crate::context::Shared;

fn path(shared: &Shared, group: &str) -> PathBuf {
    shared.data_dir.join(format!("follow-{group}.error"))
}

/// Records the present obstacle, or that there is none. Errors are ignored, as the journal has the obstacle too.
pub(super) fn record(shared: &Shared, group: &GroupName, reason: Option<&String>) {
    let path = path(shared, group.as_str());
    let Some(reason) = reason else { return drop(std::fs::remove_file(path)) };
    // The output of a build is for root only.
    if let Ok(file) = tempfile::NamedTempFile::new_in(&shared.data_dir)
        && std::fs::write(&file, reason).is_ok()
    {
        let _ = file.persist(path);
    }
}

/// Returns the obstacle for a group.
pub fn read(shared: &Shared, group: &str) -> Option<String> {
    std::fs::read_to_string(path(shared, group)).ok()
}
