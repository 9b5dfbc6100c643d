//! View of a rollout, with the state of each member.
//!
//! A permit allows one server to go out of service. A gate is a check that the release must pass
//! after a stage. A server can run two instances of a service, each in its own slot; the spare is
//! the one that is not in service.

mod gates;
mod servers;
mod tasks;
mod wait;

use baton_base::id::{GroupName, RolloutId};
use baton_base::time::{Instant, UnixTime};
use baton_protocol::node::Node;
use baton_rollout::group::state::Group;
use baton_rollout::rollout::state::{HoldReason, Rollout, RolloutPhase, SwitchStep};
use baton_rollout::state::ClusterState;
use serde::{Deserialize, Serialize};

pub use self::{gates::*, servers::*, tasks::*, wait::*};
use super::action::{RolloutAction, available_actions};
use super::distribution::{DistributionProgress, distribution_progress};
use super::missing_leader::MissingLeader;
use super::plan::{PlannedStage, planned_stages};
use super::progress::PhaseTime;
use super::release::RolloutTransfer;
use super::site::SiteView;
use super::traffic::{self, ErrorGuardView, RolloutTraffic};
use crate::wall_clock::unix_time;

/// A rollout.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct RolloutView {
    /// Id of the rollout.
    pub id: String,
    /// Group that the rollout is on.
    pub group: String,
    /// Version to install.
    pub version: String,
    /// Bytes that the release took between the servers. Absent if this node has neither seeded nor fetched it for this rollout.
    pub transfer: Option<RolloutTransfer>,
    /// Version to roll back to.
    pub previous: Option<String>,
    /// Whether services are restarted on the version that they already run.
    pub restart: bool,
    /// Whether the leader has begun the rollout for servers that had missed one. Any deployment or rollback replaces it.
    pub catches_up: bool,
    /// Names of the settings that change with the rollout.
    pub settings: Option<String>,
    /// Current phase.
    pub phase: RolloutState,
    /// Reason of the phase, if it has one.
    pub reason: Option<String>,
    /// Commands that the reason of a pause or a block suggests.
    pub fixes: Vec<crate::fix::Fix>,
    /// Id of the key that has started the deployment.
    pub owner: Option<String>,
    /// Whether the rollout was rolling back when it paused.
    pub back: bool,
    /// Whether a person paused the rollout, and not a failure.
    pub paused_by_person: bool,
    /// Whether the rollout is paused only until a person approves its next step.
    pub awaits_approval: bool,
    /// Whether the rollout waits for the end of a failure that most servers share.
    pub awaits_dependency: bool,
    /// Whether the rollout has failed, so that the next deployment replaces it.
    pub awaits_correction: bool,
    /// Version of the correction that has replaced the rollout.
    pub replaced_by: Option<String>,
    /// Whether the rollout is under way to a release that has served before.
    pub goes_back: bool,
    /// Whether the rollout is under way, and was ordered as a rollback. With `back`, that rollback has failed.
    pub ordered_back: bool,
    /// Silent servers without which the rollout has ended. They follow when they answer again.
    pub left_behind: Vec<String>,
    /// Balancers that cannot be read, and without which this rollback goes on; known to the leader alone.
    pub passed_over: Vec<String>,
    /// Judgment of the error guard, as of the last decision.
    pub error_guard: Option<ErrorGuardView>,
    /// Reason why the error guard waits for more requests; known to the leader alone.
    pub suspicion: Option<String>,
    /// Server that is on its way to the previous release, to be compared with the others.
    pub control: Option<String>,
    /// Traffic of each version; known to the leader alone.
    pub traffic: Option<RolloutTraffic>,
    /// Rest of the watch after the last server; known to the leader alone.
    pub watch_left_seconds: Option<u64>,
    /// Whether the rollout is over.
    pub over: bool,
    /// Leader of the log, as far as this node knows. Without a leader nothing more is granted.
    pub leader: Option<String>,
    /// Why that node has no leader.
    pub no_leader: Option<MissingLeader>,
    /// Current stage, counted from 1.
    pub stage: usize,
    /// Number of stages.
    pub stages: usize,
    /// Percentage of the users that the canaries get in this stage.
    pub share_of_users: Option<u8>,
    /// Step of a blue-green rollout.
    pub switch: Option<SwitchStep>,
    /// Members that count for the cap.
    pub total: usize,
    /// Members that have reached the rollout's target.
    pub arrived: usize,
    /// Number of members whose green instance is ready, while a blue-green rollout prepares.
    pub prepared: usize,
    /// Members that may be down at once.
    pub limit: Option<u32>,
    /// Number of open permits of the rollout.
    pub permits: usize,
    /// Tasks of the release, in order.
    pub tasks: Vec<TaskView>,
    /// Gates of the current stage, as each server has measured them; known to the leader alone.
    pub gates: Vec<GateView>,
    /// Size of each stage; empty if there is only one.
    pub stage_plan: Vec<PlannedStage>,
    /// Members that hold a permit of the rollout.
    pub holders: Vec<String>,
    /// Progress of the release, until all members have it; known to the leader alone.
    pub spread: Option<DistributionProgress>,
    /// Rest of the present soak; known to the leader alone.
    pub soak_left_seconds: Option<u64>,
    /// Estimate of the time until the end, without that of gates, tasks and people; known to the leader alone.
    pub seconds_left: Option<u64>,
    /// Person who asked for the rollout.
    pub person: String,
    /// Start, in seconds since 1970.
    pub created_at: u64,
    /// End, in seconds since 1970.
    pub ended_at: Option<u64>,
    /// Version to which a rollback would go now.
    pub returns_to: Option<String>,
    /// Version to which a person can go back by naming it, after a rollout that a rollback cannot undo.
    pub earlier_version: Option<String>,
    /// Version that the rollout was ordered to take away, if it is a rollback.
    pub rolls_back_from: Option<String>,
    /// Orders that a person can give now.
    pub actions: Vec<RolloutAction>,
    /// Front page through each balancer. Only a command that has waited for the end fills this in.
    pub sites: Vec<SiteView>,
    /// Time of each phase. Only `baton deploy` fills this in.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub phases: Vec<PhaseTime>,
    /// State of each member.
    pub nodes: Vec<RolloutNode>,
}

/// Phase of a rollout, as the API names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum RolloutState {
    /// The members are being updated.
    Forward,
    /// An obstacle blocks the rollout, which continues by itself when the obstacle is gone.
    Blocked,
    /// The rollout waits for a person.
    Paused,
    /// The members return to the previous release.
    RollingBack,
    /// Every member runs the release.
    Done,
    /// Every member runs the previous release again.
    RolledBack,
    /// A person stopped the rollout where it was.
    Aborted,
}

impl RolloutState {
    pub const ALL: [Self; 7] = [
        Self::Forward,
        Self::Blocked,
        Self::Paused,
        Self::RollingBack,
        Self::Done,
        Self::RolledBack,
        Self::Aborted,
    ];

    /// Such a rollout has a reason, and does not go on by itself.
    pub fn is_held(self) -> bool {
        matches!(self, Self::Blocked | Self::Paused)
    }

    pub fn is_finished(self) -> bool {
        matches!(self, Self::Done | Self::RolledBack | Self::Aborted)
    }
}

baton_base::display_as_serialized!(RolloutState);

/// Returns the phase as the API names it, and its reason.
pub(super) fn phase_and_reason(rollout: &Rollout) -> (RolloutState, Option<String>) {
    match &rollout.phase {
        RolloutPhase::Forward => (RolloutState::Forward, None),
        RolloutPhase::Blocked { reason, .. } => (RolloutState::Blocked, Some(reason.clone())),
        RolloutPhase::Paused { reason, .. } => {
            (RolloutState::Paused, Some(crate::with_current_names(reason)))
        }
        RolloutPhase::RollingBack { .. } => {
            (RolloutState::RollingBack, rollout.describe_rollback())
        }
        RolloutPhase::Done => (RolloutState::Done, None),
        RolloutPhase::RolledBack { .. } => (RolloutState::RolledBack, rollout.describe_rollback()),
        RolloutPhase::Aborted => (RolloutState::Aborted, None),
    }
}

fn find_rollout<'a>(
    cluster: &'a ClusterState,
    name: &GroupName,
    id: Option<RolloutId>,
) -> Option<(&'a Group, &'a Rollout)> {
    let group = cluster.groups().get(name)?;
    let rollout = group.rollouts.iter().rfind(|rollout| id.is_none_or(|id| id == rollout.id))?;
    Some((group, rollout))
}

/// Returns a rollout of a group, by default the latest.
pub fn rollout(
    local_node: &Node,
    now: Instant,
    group_name: &GroupName,
    id: Option<RolloutId>,
) -> Option<RolloutView> {
    let (group, rollout) = find_rollout(local_node.cluster(), group_name, id)?;
    let nodes = server_views(local_node, now, group, rollout);
    Some(RolloutView { nodes, ..rollout_summary(local_node, now, group_name, id)? })
}

/// Returns a rollout like [`rollout`], without the state of each member.
pub fn rollout_summary(
    local_node: &Node,
    now: Instant,
    name: &GroupName,
    id: Option<RolloutId>,
) -> Option<RolloutView> {
    let cluster = local_node.cluster();
    let (group, rollout) = find_rollout(cluster, name, id)?;
    let is_last = group.last_rollout() == Some(rollout.id);
    let (total, is_over) = (group.counted_members().count(), rollout.phase.is_over());
    let pending_count =
        rollout.target().map_or(0, |target| cluster.pending_members(group, target).count());
    let ((phase, reason), policy) = (phase_and_reason(rollout), group.policy_of(rollout));
    let permits = cluster.permits().values().filter(|permit| permit.belongs_to(rollout.id));
    let permit_holders: Vec<_> = permits.map(|permit| cluster.node_name(permit.node)).collect();
    let evaluation = local_node
        .coordinator()
        .and_then(|it| it.evaluation(now, cluster, name))
        .filter(|_| is_last);
    let mut view = RolloutView {
        id: rollout.id.to_string(),
        group: name.to_string(),
        version: cluster.version_of(rollout.release),
        transfer: None,
        previous: rollout.previous.map(|release| cluster.version_of(release)),
        restart: rollout.is_restart,
        catches_up: rollout.is_catch_up,
        settings: rollout.settings.as_ref().map(|it| it.names.clone()),
        awaits_approval: rollout.awaits_approval(),
        awaits_dependency: matches!(
            rollout.hold_reason(),
            Some(HoldReason::SharedFailure | HoldReason::SharedPage)
        ),
        awaits_correction: is_last && cluster.awaits_fix(group),
        replaced_by: rollout.replaced_by.map(|release| cluster.version_of(release)),
        goes_back: is_last && group.is_rolling_back(),
        ordered_back: is_last && group.is_requested_rollback(),
        left_behind: rollout
            .observations
            .unreachable_servers
            .iter()
            .map(|node| cluster.node_name(*node))
            .collect(),
        passed_over: local_node
            .group_status(now, name)
            .filter(|_| is_last)
            .into_iter()
            .flat_map(|it| it.traffic().ignored_watchers())
            .map(|node| cluster.node_name(node))
            .collect(),
        error_guard: traffic::error_guard(local_node, now, group, rollout),
        control: cluster
            .permits()
            .values()
            .find(|permit| rollout.is_control(permit))
            .map(|permit| cluster.node_name(permit.node)),
        suspicion: evaluation
            .and_then(|(evaluation, progress)| evaluation.describe_suspicion(progress)),
        traffic: traffic::last_rollout_traffic(local_node, now, (name, group)).filter(|_| is_last),
        watch_left_seconds: evaluation
            .filter(|_| phase == RolloutState::Forward)
            .and_then(|(evaluation, progress)| Some(evaluation.watch_left(progress)?.as_secs())),
        phase,
        reason,
        fixes: rollout.fixes().to_vec(),
        owner: rollout.owner.map(|key| key.to_string()),
        back: rollout.is_rolling_back(),
        paused_by_person: matches!(rollout.phase, RolloutPhase::Paused { is_manual: true, .. }),
        over: is_over,
        leader: local_node.leader().map(|node| cluster.node_name(node)),
        no_leader: MissingLeader::find(local_node),
        stage: rollout.stage + 1,
        stages: policy.stages.len(),
        share_of_users: group.active_canary_stage().filter(|_| is_last).map(|stage| stage.share),
        switch: rollout.switch,
        total,
        arrived: total.saturating_sub(pending_count),
        prepared: group
            .members
            .values()
            .filter(|member| member.prepared && is_last && rollout.is_preparing())
            .count(),
        limit: cluster.cap_rule(group, true).ok().map(|it| it.limit()),
        permits: permit_holders.len(),
        tasks: rollout.tasks.iter().map(|task| task_view(cluster, rollout, task)).collect(),
        gates: gate_views(local_node, now, name, group),
        stage_plan: if policy.stages.len() > 1 { planned_stages(group) } else { Vec::new() },
        holders: permit_holders,
        spread: rollout.target().filter(|_| !is_over).and_then(|target| {
            distribution_progress(local_node, now, target, group.present_members())
        }),
        soak_left_seconds: evaluation
            .and_then(|(evaluation, progress)| Some(evaluation.soak_left(progress)?.as_secs())),
        seconds_left: evaluation
            .and_then(|(evaluation, progress)| Some(evaluation.time_left(progress)?.as_secs())),
        person: rollout.person.clone(),
        created_at: rollout.created_at.0,
        ended_at: rollout.ended_at.map(|ended| ended.0),
        returns_to: group
            .rollback_target()
            .filter(|_| is_last && !group.is_requested_rollback())
            .map(|release| cluster.version_of(release)),
        earlier_version: group
            .release_before_stable()
            .filter(|_| is_last && is_over && group.rollback_target().is_none())
            .map(|release| cluster.version_of(release)),
        rolls_back_from: group.rolls_back_from(rollout).map(|left| cluster.version_of(left)),
        actions: Vec::new(),
        sites: Vec::new(),
        phases: Vec::new(),
        nodes: Vec::new(),
    };
    view.actions = available_actions(
        &view,
        is_last
            && !rollout.promoted
            && (cluster.is_stage_complete(group) || cluster.is_in_watch_period(group)),
        group.freeze_for(rollout.release, UnixTime(unix_time().as_secs())),
    );
    Some(view)
}
