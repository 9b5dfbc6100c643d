//! Suspensions of a whole group, which last until an admin ends them: maintenance mode (visitors
//! get a 503 page) and a freeze (no new releases).

use serde::{Deserialize, Serialize};

use crate::cluster::ClusterState;
use crate::cluster::event::{ClusterEvent, CommandRejection};
use crate::cluster::group::Group;
use baton_base::id::{GroupName, LogIndex};
use baton_base::time::UnixTime;

/// Kind of a suspension.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum SuspensionKind {
    /// Users get a page with 503, and neither workers nor jobs run.
    Maintenance,
    /// The group takes no new release.
    Freeze,
}

/// An active suspension.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Suspension {
    /// Log entry that started the suspension.
    pub id: LogIndex,
    /// Time of that entry.
    pub since: UnixTime,
    /// Admin who gave the reason.
    pub person: String,
    /// Reason, for other admins. Visitors never see it.
    pub reason: String,
}

/// Command that starts or ends a suspension.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SuspensionCommand {
    pub group: GroupName,
    pub kind: SuspensionKind,
    /// Reason; `None` ends the suspension.
    pub reason: Option<String>,
    pub person: String,
}

/// How far one balancer has closed the sites of a group in maintenance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SiteClosure {
    /// Some `location` block lacks baton's configuration, so its visitors still reach the service.
    Incomplete,
    /// New requests get the maintenance page, but earlier connections are still open.
    Draining,
    /// No user reaches the service.
    Closed,
}

/// The id of a maintenance suspension, and how far a balancer has closed the sites for it.
pub type ClosureReport = (LogIndex, SiteClosure);

impl SuspensionKind {
    /// Returns the name that messages use, which is also that of the CLI command.
    pub fn name(self) -> &'static str {
        match self {
            Self::Maintenance => "maintenance",
            Self::Freeze => "freeze",
        }
    }
}

impl SuspensionCommand {
    pub(super) fn describe(&self) -> String {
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
        let kind = self.settings.definition.as_ref().and_then(|definition| definition.layout.kind);
        !self.is_watched() && kind.is_some_and(|kind| kind.is_site())
    }
}

impl ClusterState {
    pub(super) fn suspend(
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
