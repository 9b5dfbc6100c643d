//! The level of the mesh: the version of the formats and rules that all its daemons understand.
//!
//! Each log entry is applied under the rules of the level at its index, so that old and new daemons
//! compute the same state.

use serde::{Deserialize, Serialize};

use crate::cluster::ClusterState;
use crate::cluster::command::ClusterCommand;
use crate::cluster::event::{ClusterEvent, CommandRejection};
use baton_base::level::Level;

/// Command that raises the mesh's level.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LevelRaise {
    #[serde(with = "baton_base::codec::mesh_level")]
    pub level: Level,
    /// Admin who submitted the command, or `None` if the leader raises the level by itself.
    pub person: Option<String>,
}

impl ClusterCommand {
    /// Returns the level that this command sets, if any. Only such a command may be encoded above
    /// the mesh's current level.
    pub fn new_level(&self) -> Option<Level> {
        match self {
            Self::Found { level, .. } | Self::RaiseLevel(LevelRaise { level, .. }) => Some(*level),
            _ => None,
        }
    }
}

impl ClusterState {
    pub fn level(&self) -> Level {
        self.level
    }

    /// Checks that all members can read a command that is encoded at `level`.
    pub fn check_level(
        &self,
        level: Level,
        command: &ClusterCommand,
    ) -> Result<(), CommandRejection> {
        if level <= self.level || command.new_level() == Some(level) {
            return Ok(());
        }
        Err(CommandRejection::NeedsLevel { needed: level, current: self.level })
    }

    pub(super) fn raise_level(
        &mut self,
        level: Level,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        if level <= self.level {
            return Ok(Vec::new());
        }
        // A server in the middle of an upgrade may still return to its old package.
        let is_upgrading =
            |node: &&_| self.maintenance_of(**node).is_some_and(|it| it.is_upgrade());
        if let Some(node) = self.members.keys().find(is_upgrading) {
            let name = self.node_name(*node);
            return Err(CommandRejection::InvalidState(format!(
                "the upgrade of {name} is not over: baton status"
            )));
        }
        self.level = level;
        Ok(vec![ClusterEvent::RosterChanged])
    }
}
