//! An admin's request for maintenance, and the state of the work.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use baton_base::codec::Field;
use baton_base::id::{BootId, GroupName, MaintenanceId};

/// Kind of the work on a server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum MaintenanceKind {
    /// Work for which the server leaves its balancers.
    #[default]
    Work,
    /// Replacement of baton itself. The services stay in use, and no rollout moves meanwhile.
    Upgrade,
}

/// Maintenance of one server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Maintenance {
    /// Id, which also orders the requests.
    pub id: MaintenanceId,
    /// Command to run, or another description of the work.
    pub work: String,
    /// Admin who requested the work.
    pub person: String,
    pub state: WorkState,
    /// Boot that the work ends, if the work is a reboot. The server itself reports the next boot as
    /// success.
    pub ends_boot: Option<BootId>,
    /// Groups in which the server was already out of service when the permit was granted. The
    /// permit does not wait forever for these services.
    #[serde(rename = "ill_in")]
    pub unhealthy_in: BTreeSet<GroupName>,
    /// Kind of the work. Only migrated data has `None`.
    #[serde(with = "Field::<3>")]
    pub(crate) kind: Option<MaintenanceKind>,
}

/// State of the work on a server, as people and their commands report it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub enum WorkState {
    /// Work that has not begun, or goes on.
    Open,
    /// Command that failed or was interrupted. The server stays out of service until a person returns it.
    Failed {
        /// Description of the failure.
        reason: String,
    },
    /// Command that has succeeded. The permit closes once all services of the server are proven ready.
    Succeeded,
    /// Server that a person has returned. The permit also closes if a service does not get ready: the server then
    /// counts as unavailable, and a rollout can repair it.
    Returned,
}

impl WorkState {
    /// Returns whether the work is over, so that the services may return.
    pub fn is_over(&self) -> bool {
        matches!(self, Self::Succeeded | Self::Returned)
    }
}

impl Maintenance {
    pub fn kind(&self) -> MaintenanceKind {
        self.kind.unwrap_or_default()
    }

    /// Returns whether the work replaces baton itself.
    pub fn is_upgrade(&self) -> bool {
        self.kind() == MaintenanceKind::Upgrade
    }

    /// Describes the state of the server, with the command that ends the maintenance.
    pub(crate) fn describe(&self, end_command: &str) -> String {
        let Self { work, person, .. } = self;
        match &self.state {
            WorkState::Open => {
                format!("in maintenance for {person} ({work}); if the work is over: {end_command}")
            }
            WorkState::Failed { reason } => format!(
                "out of service, as the maintenance by {person} failed: {work}: {reason}; mend \
                 it, then: {end_command}"
            ),
            WorkState::Succeeded => {
                format!(
                    "getting ready after its maintenance ({work}); if it does not: {end_command}"
                )
            }
            WorkState::Returned => "getting ready after its maintenance".to_owned(),
        }
    }
}
