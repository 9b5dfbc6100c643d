//! Permits. A permit is the right of one node, its holder, to take services down. Each open permit
//! counts against the cap, the number of a group's servers that may be out of service at once.
//!
//! See [`permit_lifecycle`](super::apply) for how permits are granted and closed.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::maintenance::state::Maintenance;
use crate::task::state::TaskRun;
use baton_base::id::{GroupName, Incarnation, NodeId, Nonce, PermitId, ReleaseId, RolloutId};
use baton_base::mutant::{self, Mutant};

/// Returns whether the cap has room for `node` beside the members in `out_of_service`: |out ∪
/// {node}| <= limit.
///
/// `out_of_service` is U ∪ D for a restart. For a repair it is D, because a repair takes nobody out
/// of service.
pub fn has_room(limit: u32, out_of_service: &BTreeSet<NodeId>, node: NodeId) -> bool {
    let count_with_node = out_of_service.len() + usize::from(!out_of_service.contains(&node));
    count_with_node <= limit as usize || mutant::active(Mutant::CapIgnored)
}

/// Open permit. Closed permits are deleted. An id is never used again, because it contains a log
/// index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permit {
    pub id: PermitId,
    /// Node that holds the permit.
    pub node: NodeId,
    /// Groups that counted the holder when it was removed or became absent. The permit still counts
    /// against their caps.
    pub also_counts_in: BTreeSet<GroupName>,
    pub purpose: PermitPurpose,
    pub phase: PermitPhase,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PermitPurpose {
    /// Update, restart or repair of one service, as a step of a rollout.
    Rollout(RolloutStep),
    /// Maintenance of the whole server, requested by an admin.
    Maintenance(Maintenance),
    /// A task of a rollout. The server's service keeps running.
    Task(TaskRun),
}

/// Step of a rollout on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolloutStep {
    /// Rollout that the permit belongs to.
    pub rollout: RolloutId,
    /// Group whose service may be taken down.
    pub group: GroupName,
    /// Release that the holder must run when the permit closes. A rollback changes it.
    pub release: ReleaseId,
    /// Reason for which the permit was granted.
    pub kind: PermitKind,
    /// Whether the holder only starts `release` as the green instance of a blue-green rollout, and
    /// leaves the traffic where it is.
    pub only_prepares: bool,
    /// Error that the holder reported when it failed on `release`.
    pub failure: Option<String>,
}

/// Reason for which a permit was granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum PermitKind {
    /// Update or restart of an available holder, within the cap.
    Restart,
    /// Step that takes nothing away: the holder is proven to serve nobody, or only switches files.
    Repair,
}

baton_base::display_as_serialized!(PermitKind);

/// Progress of a permit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PermitPhase {
    /// The permit counts against the cap, but the holder may not take its service down yet.
    Granted,
    /// This incarnation (start of the daemon) of the holder may act, provided that it saw the
    /// committed `Begin` with this nonce in time.
    Begun {
        incarnation: Incarnation,
        /// Identifies the holder's `Begin` request.
        nonce: Nonce,
    },
}

impl Permit {
    /// Returns whether `Begin` was committed, so that the service may be down.
    pub fn has_begun(&self) -> bool {
        matches!(self.phase, PermitPhase::Begun { .. })
    }

    /// Returns the step of a rollout that the permit is for; `None` for other purposes.
    pub fn step(&self) -> Option<&RolloutStep> {
        match &self.purpose {
            PermitPurpose::Rollout(step) => Some(step),
            PermitPurpose::Maintenance(_) | PermitPurpose::Task(_) => None,
        }
    }

    pub(crate) fn step_mut(&mut self) -> Option<&mut RolloutStep> {
        match &mut self.purpose {
            PermitPurpose::Rollout(step) => Some(step),
            PermitPurpose::Maintenance(_) | PermitPurpose::Task(_) => None,
        }
    }

    /// Returns the maintenance that the permit is for; `None` for other purposes.
    pub fn maintenance(&self) -> Option<&Maintenance> {
        match &self.purpose {
            PermitPurpose::Maintenance(maintenance) => Some(maintenance),
            PermitPurpose::Rollout(_) | PermitPurpose::Task(_) => None,
        }
    }

    /// Returns the task that the permit is for; `None` for other purposes.
    pub fn task(&self) -> Option<&TaskRun> {
        match &self.purpose {
            PermitPurpose::Task(task) => Some(task),
            PermitPurpose::Rollout(_) | PermitPurpose::Maintenance(_) => None,
        }
    }

    /// Returns the group of the permit's step or task; `None` for maintenance, which concerns the
    /// whole server.
    pub fn group(&self) -> Option<&GroupName> {
        match &self.purpose {
            PermitPurpose::Rollout(step) => Some(&step.group),
            PermitPurpose::Task(task) => Some(&task.group),
            PermitPurpose::Maintenance(_) => None,
        }
    }

    pub fn belongs_to(&self, rollout: RolloutId) -> bool {
        self.step().is_some_and(|step| step.rollout == rollout)
    }

    /// Returns whether the permit is for the service of `group`.
    pub fn is_for_group(&self, group: &GroupName) -> bool {
        self.step().is_some_and(|step| step.group == *group)
    }

    /// Returns the error with which the holder failed on its release.
    pub fn failure(&self) -> Option<&str> {
        self.step()?.failure.as_deref()
    }
}
