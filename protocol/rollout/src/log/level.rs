//! The level of the mesh: the version of the formats and rules that all its daemons understand.
//!
//! Each log entry is applied under the rules of the level at its index, so that old and new daemons
//! compute the same state.

use super::command::{ClusterCommand, LevelRaise};
use super::event::{ClusterEvent, CommandRejection};
use crate::state::ClusterState;
use baton_base::level::Level;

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

    pub(crate) fn raise_level(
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
