//! Part of the log that concerns one service on this node.

use core::time::Duration;

use crate::agent::visit::{BalancerSite, VisitRule};
use crate::cluster::blue_green::Standby;
use crate::cluster::canary::CanaryStage;
use crate::cluster::group::MemberState;
use crate::cluster::permit::PermitPhase;
use crate::cluster::settings::DesiredSettings;
use crate::cluster::settings::consistency::Inconsistency;
use crate::slot::SideBySide;
use baton_base::id::{PermitId, ReleaseId, RolloutId};

/// Part of the log for the controller of one service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    /// Whether the node counts in the group.
    pub member_state: MemberState,
    /// Release that a new member installs.
    pub installable: Option<ReleaseId>,
    /// Release with which a service that has no users is to come back; `None` unless the log is current.
    pub catch_up_release: Option<ReleaseId>,
    /// Release to which the rollout under way leads.
    pub target: Option<ReleaseId>,
    /// Rollout that was ordered last.
    pub last_rollout: Option<RolloutId>,
    /// How long a service must be ready to count as available.
    pub min_healthy: Duration,
    /// Whether the group is on its way back, with a shorter `min_healthy`.
    pub is_rollback: bool,
    /// Whether the leader may say that a failure is shared, so that it is worth waiting for its word.
    pub shares_failures: bool,
    /// Whether the log knows no other server that could take the users, so that this one needs no leader to stay in the balancers.
    pub is_last_server: bool,
    /// Rollout in progress, and how often it was resumed.
    pub attempt: Option<(RolloutId, u32)>,
    /// Whether that rollout is a further attempt at its release.
    pub is_retry: bool,
    /// The node's open permit for this group.
    pub held: Option<HeldPermit>,
    /// Whether any node reads the balancers in front of the group.
    pub watched: bool,
    /// Whether that is the server's own nginx, with an outer balancer in front of it that nobody reads.
    pub has_external_balancer: bool,
    /// Whether a person has agreed that an update of the group's only server stops its service.
    pub may_be_down: bool,
    /// Whether the node's configuration has hooks that change the traffic to the service. The log does not know this.
    pub has_hooks: bool,
    /// Whether a request for a page's file can reach another release, and no site of baton then asks the right one.
    pub mixes_files: bool,
    /// Whether the node's configuration gives the service a port, at which its connections can be counted.
    pub has_port: bool,
    /// Paths of `persist` that the node reports.
    pub persist: Vec<String>,
    /// Way to the second slot, by the node's present configuration.
    pub side_by_side: Option<SideBySide>,
    /// Whether each slot is to give up its port.
    pub moving_slots: [bool; 2],
    /// Whether the group's definition has no second port.
    pub loses_second_port: bool,
    /// Whether the node's turn takes it out of the group.
    pub leaves_group: bool,
    /// Release that the log records for this node.
    pub running: Option<ReleaseId>,
    /// Instance that a blue-green rollout needs beside that one.
    pub standby: Option<Standby>,
    /// Release that the service is to start when its turn comes. Its files are checked and copied meanwhile.
    pub upcoming: Option<ReleaseId>,
    /// Release under way whose static files the service must have, too.
    pub assets_of: Option<ReleaseId>,
    /// Stage that limits the weight of a new release.
    pub canary: Option<CanaryStage>,
    /// Names of the changed settings that the log records for the service.
    pub outdated: Option<String>,
    /// Revisions of the group's settings with which processes start.
    pub settings: DesiredSettings,
    /// Whether the node can read the variables in them.
    pub access: VariableAccess,
    /// Weight of the visit in the rollout under way.
    pub visit: VisitRule,
    /// Site that a balancer has in front of the service.
    pub site: Option<BalancerSite>,
}

/// Access of a node to the variables of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum VariableAccess {
    /// The node has all keys, or there are no variables.
    #[default]
    Open,
    /// Another node is to pass keys on.
    Awaited,
    /// Nobody has admitted the node to the group.
    Denied,
    /// The node has the keys, but it is new, and unlike the other servers.
    Blocked(Inconsistency),
}

/// Open permit, as its holder sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldPermit {
    /// Id of the permit.
    pub id: PermitId,
    /// Rollout that the permit belongs to.
    pub rollout: RolloutId,
    /// Release that the service must run in the end.
    pub release: ReleaseId,
    /// Progress of the permit in the log.
    pub phase: PermitPhase,
    /// Whether the log records that the holder failed on `release`.
    pub failed: bool,
    /// Whether a holder that has moved nothing may still begin.
    pub may_start: bool,
    /// Whether `release` only starts as green.
    pub prepares: bool,
    /// Whether the service is restarted even if it already runs `release`.
    pub restart: bool,
    /// Whether the group returns to an earlier release.
    pub is_rollback: bool,
}
