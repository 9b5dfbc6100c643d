//! File that carries the state of a follower to the daemon, for `baton status` and `baton doctor`.

use std::io;
use std::path::{Path, PathBuf};

use baton_base::id::GroupName;

use crate::store::write_atomically;
use baton_api::health::FollowerState;

/// Replaces the file of the state's group.
///
/// # Errors
/// The file cannot be written.
pub fn store(data_dir: &Path, state: &FollowerState) -> io::Result<()> {
    let (file, text) = (path(data_dir, &state.group), serde_json::to_vec(state)?);
    if std::fs::read(&file).is_ok_and(|current| current == text) {
        return Ok(());
    }
    write_atomically(&file, &text).map_err(io::Error::other)
}

/// Removes the file of a group.
///
/// # Errors
/// There is no such file, or it cannot be removed.
pub fn remove(data_dir: &Path, group: &GroupName) -> io::Result<()> {
    std::fs::remove_file(path(data_dir, group))
}

/// Returns the states of those groups for which this server follows a source.
pub fn load(data_dir: &Path, groups: &[GroupName]) -> Vec<FollowerState> {
    let load = |group| serde_json::from_slice(&std::fs::read(path(data_dir, group)).ok()?).ok();
    groups.iter().filter_map(load).collect()
}

/// Returns the file with the state of a group's follower.
pub fn path(data_dir: &Path, group: &GroupName) -> PathBuf {
    data_dir.join(format!("follow-{group}.json"))
}
