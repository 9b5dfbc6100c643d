//! The input of a service controller: what the replicated log, and in a few fields the node's
//! configuration, say about one service on this node.
//!
//! A permit is the leader's permission to take the service out of use. A slot is one of the two
//! places in which a node can run an instance of the service.

use core::time::Duration;

use baton_base::id::{PermitId, ReleaseId, RolloutId};
use baton_base::slot::SideBySide;
use baton_rollout::group::state::MemberState;
use baton_rollout::permit::state::PermitPhase;
use baton_rollout::rollout::blue_green::Standby;
use baton_rollout::rollout::canary::CanaryStage;
use baton_rollout::settings::activation::DesiredSettings;
use baton_rollout::settings::state::Inconsistency;
use baton_traffic::visit::{BalancerSite, VisitRule};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    /// State of the node as a member of the group.
    pub member_state: MemberState,
    /// Release that a new member installs.
    pub installable_release: Option<ReleaseId>,
    /// Release with which a service without users must come back; `None` unless the log is up to
    /// date.
    pub catch_up_release: Option<ReleaseId>,
    /// Release that the rollout in progress leads to.
    pub target: Option<ReleaseId>,
    /// Most recently submitted rollout.
    pub last_rollout: Option<RolloutId>,
    /// How long a service must be ready to count as available.
    pub min_healthy: Duration,
    /// Whether that time is only the default, and the node has no check or watched unit that could
    /// fail in it.
    pub may_skip_min_healthy: bool,
    /// Whether the group is rolling back, which uses a shorter `min_healthy`.
    pub is_rollback: bool,
    /// Whether the leader may declare a failure as shared, so that waiting for its decision is
    /// worthwhile.
    pub shares_failures: bool,
    /// Whether the log knows no other server that could take the users. This server then stays in
    /// the balancers without asking the leader.
    pub is_last_server: bool,
    /// Whether the node is new in a group whose other servers have users. It then gets none while a
    /// page fails only here (rule Parity of `docs/safety.md`).
    pub is_joining: bool,
    /// Whether the node is new in a group that has never had a healthy release.
    pub is_first_release: bool,
    /// Rollout in progress, and how often it was resumed.
    pub attempt: Option<(RolloutId, u32)>,
    /// Whether the rollout in progress is a repeated attempt at its release.
    pub is_retry: bool,
    /// The node's open permit for this group.
    pub held_permit: Option<HeldPermit>,
    /// Whether any node reads the balancers in front of the group.
    pub is_watched: bool,
    /// Whether the watched balancer is the server's local nginx, behind an external balancer that
    /// no node reads.
    pub has_external_balancer: bool,
    /// Whether an admin has agreed that an update of the group's only server stops its service.
    pub may_be_down: bool,
    /// Whether the node's configuration has hooks that change the traffic to the service. The log
    /// does not know this.
    pub has_hooks: bool,
    /// Whether each switch of files runs the admin's activation command, and so needs a permit.
    pub has_activation: bool,
    /// Whether a request for a page's static file can reach another release, with no site of baton
    /// to redirect it to the right one.
    pub mixes_files: bool,
    /// Whether the node's configuration gives the service a port, at which its connections can be
    /// counted.
    pub has_port: bool,
    /// Paths of `persist` that the node reports.
    pub persist_paths: Vec<String>,
    /// How users reach the second slot, according to the node's current configuration.
    pub side_by_side: Option<SideBySide>,
    /// Whether each slot is to give up its port.
    pub slots_changing_port: [bool; 2],
    /// Whether the group's definition has no second port.
    pub loses_second_port: bool,
    /// Whether the node's step in the rollout removes it from the group.
    pub leaves_group: bool,
    /// Release that the log records for this node.
    pub running_release: Option<ReleaseId>,
    /// Instance that a blue-green rollout needs beside the running release.
    pub standby: Option<Standby>,
    /// Release that the service will start once it gets its permit. Its files are checked and
    /// copied meanwhile.
    pub upcoming_release: Option<ReleaseId>,
    /// Release being rolled out, whose static files the service must also have.
    pub assets_release: Option<ReleaseId>,
    /// Release being rolled out, for which the group's directory must have room first.
    pub room_release: Option<ReleaseId>,
    /// Stage that limits the weight of a new release.
    pub canary: Option<CanaryStage>,
    /// Names of the changed settings that the log records for the service.
    pub outdated_settings: Option<String>,
    /// Revisions of the group's settings with which processes start.
    pub settings: DesiredSettings,
    /// Whether the node can decrypt the variables in these settings.
    pub access: VariableAccess,
    /// How the visit (baton's own test requests to a new instance) affects the rollout in progress.
    pub visit_rule: VisitRule,
    /// Site that a balancer has in front of the service.
    pub site: Option<BalancerSite>,
}

/// Access of a node to the variables of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum VariableAccess {
    /// The node has all keys, or there are no variables.
    #[default]
    Open,
    /// The node waits for another node to pass the keys on.
    Awaited,
    /// Nobody has admitted the node to the group.
    Denied,
    /// The node has the keys, but it is new and lacks something that the other servers have.
    Blocked(Inconsistency),
}

/// Open permit, as the node that holds it sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldPermit {
    pub id: PermitId,
    /// Rollout that the permit belongs to.
    pub rollout: RolloutId,
    /// Release that the service must run in the end.
    pub release: ReleaseId,
    pub phase: PermitPhase,
    /// Whether the log records that the holder failed on `release`.
    pub has_failed: bool,
    /// Whether a holder that has not changed its service yet may still begin.
    pub may_start: bool,
    /// Whether `release` only starts in the spare slot, as the green instance of a blue-green
    /// rollout.
    pub only_prepares: bool,
    /// Whether the service is restarted even if it already runs `release`.
    pub forces_restart: bool,
    /// Whether the group rolls back to an earlier release.
    pub is_rollback: bool,
}
