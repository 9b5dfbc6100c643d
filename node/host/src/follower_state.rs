//! The file through which a follower (`baton follow`) passes its state to the daemon, for
//! `baton status` and `baton doctor`.

use std::io;
use std::path::{Path, PathBuf};

use baton_base::id::GroupName;

use crate::store::write_atomically;
use baton_api::health::FollowerState;

/// Writes the state file of the follower's group, unless it is already up to date.
pub fn store(data_dir: &Path, state: &FollowerState) -> io::Result<()> {
    let (file, text) = (path(data_dir, &state.group), serde_json::to_vec(state)?);
    if std::fs::read(&file).is_ok_and(|current| current == text) {
        return Ok(());
    }
    write_atomically(&file, &text).map_err(io::Error::other)
}

/// Removes the state file of a group. Fails if there is none.
pub fn remove(data_dir: &Path, group: &GroupName) -> io::Result<()> {
    std::fs::remove_file(path(data_dir, group))
}

/// Returns the states of those groups for which this server follows a source.
pub fn load(data_dir: &Path, groups: &[GroupName]) -> Vec<FollowerState> {
    let load = |group| serde_json::from_slice(&std::fs::read(path(data_dir, group)).ok()?).ok();
    groups.iter().filter_map(load).collect()
}

pub fn path(data_dir: &Path, group: &GroupName) -> PathBuf {
    data_dir.join(format!("follow-{group}.json"))
}
