//! Level of the mesh. Each entry of the log is applied by the rules of the level at its index.

use serde::{Deserialize, Serialize};

use crate::cluster::ClusterState;
use crate::cluster::command::ClusterCommand;
use crate::cluster::event::{ClusterEvent, CommandRejection};
use baton_base::level::Level;

/// Rise of the mesh's level.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LevelRaise {
    /// New level.
    #[serde(with = "baton_base::codec::mesh_level")]
    pub level: Level,
    /// Person who gave the order; `None` if the leader raises the level by itself.
    pub person: Option<String>,
}

impl ClusterCommand {
    /// Returns the level that the mesh has from this command on. Only such a command may be above the level that it finds.
    pub fn new_level(&self) -> Option<Level> {
        match self {
            Self::Found { level, .. } | Self::RaiseLevel(LevelRaise { level, .. }) => Some(*level),
            _ => None,
        }
    }
}

impl ClusterState {
    /// Returns the level of the mesh.
    pub fn level(&self) -> Level {
        self.level
    }

    /// Checks that the log may have a command whose frame is of `level`.
    ///
    /// # Errors
    /// Some members may be unable to read it.
    pub fn check_level(
        &self,
        level: Level,
        command: &ClusterCommand,
    ) -> Result<(), CommandRejection> {
        if level <= self.level || command.new_level() == Some(level) {
            return Ok(());
        }
        Err(CommandRejection::NeedsLevel { needed: level, present: self.level })
    }

    pub(super) fn raise_level(
        &mut self,
        level: Level,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        if level <= self.level {
            return Ok(Vec::new());
        }
        // That server may go back to its old package.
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
