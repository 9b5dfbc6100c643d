//! Level of the mesh. Each entry of the log is applied by the rules of the level at its index.

use serde::{Deserialize, Serialize};

use crate::fleet::Fleet;
use crate::fleet::command::Command;
use crate::fleet::event::{Event, Refusal};
use baton_base::level::Level;

/// Rise of the mesh's level.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rise {
    /// New level.
    #[serde(with = "baton_base::codec::mesh_level")]
    pub level: Level,
    /// Person who gave the order; `None` if the leader raises the level by itself.
    pub person: Option<String>,
}

impl Command {
    /// Returns the level that the mesh has from this command on. Only such a command may be above the level that it finds.
    pub fn new_level(&self) -> Option<Level> {
        match self {
            Self::Found { level, .. } | Self::RaiseLevel(Rise { level, .. }) => Some(*level),
            _ => None,
        }
    }
}

impl Fleet {
    /// Returns the level of the mesh.
    pub fn level(&self) -> Level {
        self.level
    }

    /// Checks that the log may have a command whose frame is of `level`.
    ///
    /// # Errors
    /// Some members may be unable to read it.
    pub fn check_level(&self, level: Level, command: &Command) -> Result<(), Refusal> {
        if level <= self.level || command.new_level() == Some(level) {
            return Ok(());
        }
        Err(Refusal::NeedsLevel { needed: level, present: self.level })
    }

    pub(super) fn raise_level(&mut self, level: Level) -> Result<Vec<Event>, Refusal> {
        if level <= self.level {
            return Ok(Vec::new());
        }
        // That server may go back to its old package.
        let is_upgraded = |node: &&_| self.maintenance_of(**node).is_some_and(|it| it.is_upgrade());
        if let Some(node) = self.members.keys().find(is_upgraded) {
            let name = self.called(*node);
            return Err(Refusal::Order(format!("the upgrade of {name} is not over: baton status")));
        }
        self.level = level;
        Ok(vec![Event::RosterChanged])
    }
}
