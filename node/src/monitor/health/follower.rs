//! State of a process that follows a branch or releases. A file carries it to the daemon, for `baton status` and `baton doctor`.

use std::io;
use std::path::{Path, PathBuf};

use baton_protocol::id::GroupName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::store::write_atomically;

/// State of `baton follow` for one group on one server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FollowerState {
    /// Group that gets the deployments.
    pub group: GroupName,
    /// Description of the branch or the releases.
    pub source: String,
    /// Reason why the latest push has to wait, in one line.
    pub waits: Option<String>,
    /// Reason why the latest push cannot be deployed, in one line. All members can read it, so it has no output of a build.
    pub obstacle: Option<String>,
}

impl FollowerState {
    /// Replaces the file of the group.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn store(&self, data_dir: &Path) -> io::Result<()> {
        let (file, text) = (path(data_dir, &self.group), serde_json::to_vec(self)?);
        if std::fs::read(&file).is_ok_and(|present| present == text) {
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
    pub(crate) fn load(data_dir: &Path, groups: &[GroupName]) -> Vec<Self> {
        let load = |group| serde_json::from_slice(&std::fs::read(path(data_dir, group)).ok()?).ok();
        groups.iter().filter_map(load).collect()
    }
}

fn path(data_dir: &Path, group: &GroupName) -> PathBuf {
    data_dir.join(format!("follow-{group}.json"))
}
