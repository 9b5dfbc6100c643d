//! Suspensions of a whole group, which last until an admin ends them: maintenance mode (visitors
//! get a 503 page) and a freeze (no new releases).

use serde::{Deserialize, Serialize};

use super::state::Group;
use crate::log::event::{ClusterEvent, CommandRejection};
use crate::settings::state::{Suspension, SuspensionKind};
use crate::state::ClusterState;
use baton_base::id::{GroupName, LogIndex};
use baton_base::time::UnixTime;

/// Command that starts or ends a suspension.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SuspensionCommand {
    pub group: GroupName,
    pub kind: SuspensionKind,
    /// Reason; `None` ends the suspension.
    pub reason: Option<String>,
    pub person: String,
}

impl SuspensionCommand {
    pub(crate) fn describe(&self) -> String {
        let (kind, group) = (self.kind.name(), &self.group);
        match &self.reason {
            Some(reason) => format!("begin the {kind} of group {group}: {reason}"),
            None => format!("end the {kind} of group {group}"),
        }
    }
}

impl Group {
    /// Returns the maintenance of the whole group.
    pub fn maintenance(&self) -> Option<&Suspension> {
        self.settings.suspensions.get(&SuspensionKind::Maintenance)
    }

    /// Whether each server must show the maintenance page itself, because visitors reach the
    /// group's site directly, without a balancer.
    pub fn servers_show_maintenance_page(&self) -> bool {
        !self.is_watched() && self.document.kind.is_some_and(|kind| kind.is_site())
    }
}

impl ClusterState {
    pub(crate) fn suspend(
        &mut self,
        entry: (LogIndex, UnixTime),
        command: &SuspensionCommand,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let suspensions = &mut self.group_mut(&command.group)?.settings.suspensions;
        // A suspension that is already active keeps its id and its start time.
        let (id, since) = suspensions
            .remove(&command.kind)
            .map_or(entry, |existing| (existing.id, existing.since));
        if let Some(reason) = command.reason.clone() {
            suspensions.insert(
                command.kind,
                Suspension { id, since, person: command.person.clone(), reason },
            );
        }
        Ok(vec![ClusterEvent::GroupChanged(command.group.clone())])
    }
}
