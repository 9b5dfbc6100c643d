//! View of a rollout, with the state of each member.
//!
//! A permit allows one server to go out of service. A gate is a check that the release must pass
//! after a stage. A server can run two instances of a service, each in its own slot; the spare is
//! the one that is not in service.

use super::missing_leader::MissingLeader;
use crate::wall_clock::unix_time;
use baton_base::id::{GateName, GroupName, NodeName, RolloutId};
use baton_base::slot::Slot;
use baton_base::time::{Instant, UnixTime};
use baton_guard::gates::GateResult;
use baton_protocol::node::Node;
use baton_rollout::gate::state::GateReading;
use baton_rollout::group::state::{Group, GroupMember, MemberState};
use baton_rollout::health::report::{ServiceCondition, ServiceReport, StartFailureKind};
use baton_rollout::rollout::state::{HoldReason, Rollout, RolloutPhase, SwitchStep};
use baton_rollout::state::ClusterState;
use baton_rollout::task::state::{RolloutTask, TaskOutcome};
use baton_spec::task::TaskTime;
use baton_traffic::balancer::ports::Ports;
use serde::{Deserialize, Serialize};

use super::action::{RolloutAction, available_actions};
use super::distribution::{DistributionProgress, distribution_progress};
use super::plan::{PlannedStage, planned_stages};
use super::progress::{PhaseTime, ServerActivity};
use super::release::RolloutTransfer;
use super::site::SiteView;
use super::traffic::{self, ErrorGuardView, RolloutTraffic};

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

/// Gate of a rollout's current stage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct GateView {
    /// Name of the gate.
    pub name: String,
    /// Server that measures it.
    pub node: String,
    /// Last result.
    pub state: GateState,
    /// Description of that result.
    pub finding: Option<String>,
}

impl GateView {
    /// Describes the last result of a gate on a server.
    pub fn new(gate: &GateName, node: String, result: Option<&GateResult>) -> Self {
        let (state, finding) = match result {
            None => (GateState::Measuring, None),
            Some(GateResult::Passed { finding }) => (GateState::Passed, Some(finding)),
            Some(GateResult::Failed { finding }) => (GateState::Failed, Some(finding)),
            Some(GateResult::Inconclusive { reason }) => (GateState::Inconclusive, Some(reason)),
        };
        Self { name: gate.to_string(), node, state, finding: finding.cloned() }
    }
}

/// Result of a gate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum GateState {
    /// The first measurement runs.
    Measuring,
    /// The release passes.
    Passed,
    /// The release fails.
    Failed,
    /// Nothing was found that speaks for or against the release.
    Inconclusive,
}

baton_base::display_as_serialized!(GateState);

/// Task of a rollout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct TaskView {
    /// Name of the task.
    pub name: String,
    /// Time of the task.
    pub when: TaskTime,
    /// Current state.
    pub state: RolloutTaskState,
    /// Server that runs the task.
    pub node: Option<String>,
    /// Description of the failure or interruption.
    pub reason: Option<String>,
}

/// State of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[cfg_attr(feature = "schemas", schemars(rename = "TaskState"))]
pub enum RolloutTaskState {
    /// The task has not begun yet.
    Waiting,
    /// A server runs the task, or is about to.
    Running,
    /// The task is done.
    Done,
    /// The command has failed.
    Failed,
    /// The command was interrupted, and nobody knows how far it came.
    Interrupted,
}

baton_base::display_as_serialized!(RolloutTaskState);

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

    pub fn is_finished(self) -> bool {
        matches!(self, Self::Done | Self::RolledBack | Self::Aborted)
    }
}

baton_base::display_as_serialized!(RolloutState);

/// Member in a rollout.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct RolloutNode {
    /// Name of the node.
    pub name: String,
    /// Standing in the group.
    pub standing: MemberState,
    /// Version on which the node last proved ready.
    pub version: Option<String>,
    /// Condition of the service; known to the leader alone.
    pub condition: Option<String>,
    /// What the node does while it has a permit, or installs its first release; known to the leader alone.
    pub activity: Option<ServerActivity>,
    /// Whether the node has staged the rollout's release; known to the leader alone.
    pub staged: Option<bool>,
    /// Share of the release that the node has fetched so far, in thousandths; known to the leader alone.
    pub fetched: Option<u16>,
    /// Id of the open permit.
    pub permit: Option<String>,
    /// Reported reason of a failure.
    pub failure: Option<String>,
    /// Number of connections that were still open when the node's drain ended; known to the leader alone.
    pub left_open: Option<u32>,
    /// Warning that another program has the port of the service; known to the leader alone.
    pub foreign_port: Option<String>,
    /// Notes on users' files that the node has moved or kept in this rollout; known to the leader alone.
    pub notes: Vec<String>,
    /// Findings of the node's visit that have not stopped the rollout; known to the leader alone.
    pub warnings: Vec<String>,
    /// Reason why the node's new instance does not serve at the moment; known to the leader alone.
    pub cause: Option<String>,
    /// Failure of the group's first release on the node; known to the leader alone.
    pub start_failure: Option<StartFailureView>,
    /// Slot whose instance passes its probe and is meant to get requests; known to the leader alone.
    pub ready_in: Option<Slot>,
    /// Whether the node has proved a green instance ready.
    pub prepared: bool,
    /// Instances of a node with two slots, the one in service first; known to the leader alone.
    pub instances: Vec<InstanceView>,
}

/// Why the first release of a group does not work on a server. The service keeps running there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct StartFailureView {
    /// Kind of the failure.
    pub kind: StartFailureKind,
    /// What baton has seen. Further lines are the service's last output.
    pub reason: String,
}

/// Service in one of two slots.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct InstanceView {
    /// Slot of the instance.
    pub slot: Slot,
    /// Port on which the instance serves.
    pub port: Option<u16>,
    /// Version that runs.
    pub version: String,
    /// Condition of the instance.
    pub condition: String,
}

fn instance_views(
    cluster: &ClusterState,
    ports: Ports,
    service: &ServiceReport,
) -> Vec<InstanceView> {
    let view = |slot, release, state| InstanceView {
        slot,
        port: ports.for_slot(slot),
        version: cluster.version_of(release),
        condition: describe_condition(state),
    };
    let active_instance = ports
        .side_by_side
        .and(service.release)
        .map(|release| view(service.slot, release, &service.condition));
    let spare = service
        .spare
        .as_ref()
        .map(|spare| view(service.slot.other(), spare.release, &spare.condition));
    active_instance.into_iter().chain(spare).collect()
}

/// Returns the version that a member serves to users. The replicated log records a new version only
/// once it has proven ready, so the member's report may be ahead.
pub(super) fn served_version(
    cluster: &ClusterState,
    member: &GroupMember,
    service: Option<&ServiceReport>,
) -> Option<String> {
    let proven_release = member.running?;
    let serves = |service: &&ServiceReport| {
        matches!(service.condition, ServiceCondition::Available | ServiceCondition::Settling)
            || service.spare.as_ref().is_some_and(|spare| spare.release == proven_release)
    };
    Some(cluster.version_of(
        service.filter(serves).and_then(|service| service.release).unwrap_or(proven_release),
    ))
}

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

fn describe_condition(condition: &ServiceCondition) -> String {
    match condition {
        ServiceCondition::Available => "available".to_owned(),
        ServiceCondition::Absent => "absent".to_owned(),
        ServiceCondition::Unready { reason } => format!("not ready: {reason}"),
        ServiceCondition::Moving { step } => step.clone(),
        ServiceCondition::Settling => "ready, but not yet for as long as min_healthy".to_owned(),
        ServiceCondition::Unseen => "not looked at yet".to_owned(),
        ServiceCondition::AwaitsBalancer => "ready, and waiting for the balancer".to_owned(),
        ServiceCondition::Dead { reason } => format!("dead: {reason}"),
        ServiceCondition::SwitchedOff { reason } => reason.clone(),
        ServiceCondition::Undrained { obstacle } => format!("not drained in time: {obstacle}"),
    }
}

fn task_view(cluster: &ClusterState, rollout: &Rollout, task: &RolloutTask) -> TaskView {
    let permit = cluster.task_permit(&rollout.group).filter(|permit| {
        permit
            .task()
            .is_some_and(|run| (run.release, &run.name) == (rollout.release, &task.summary.name))
    });
    let (state, reason) = match &task.outcome {
        None if permit.is_some() => (RolloutTaskState::Running, None),
        None => (RolloutTaskState::Waiting, None),
        Some(TaskOutcome::Succeeded) => (RolloutTaskState::Done, None),
        Some(TaskOutcome::Failed { reason }) => (RolloutTaskState::Failed, Some(reason.clone())),
        Some(TaskOutcome::Unknown { reason }) => {
            (RolloutTaskState::Interrupted, Some(reason.clone()))
        }
    };
    TaskView {
        name: task.summary.name.to_string(),
        when: task.summary.when,
        state,
        node: permit.map(|permit| cluster.node_name(permit.node)),
        reason,
    }
}

fn gate_views(local_node: &Node, now: Instant, name: &GroupName, group: &Group) -> Vec<GateView> {
    let cluster = local_node.cluster();
    let Some((coordinator, stage)) = local_node.coordinator().zip(cluster.gated_stage(group))
    else {
        return Vec::new();
    };
    let view = |gate: &GateName| -> Vec<GateView> {
        let readings = coordinator.reports().gate_readings(now, cluster, name, gate);
        let readings = readings.filter(|(_, reading)| reading.stage == stage);
        let view = |(node, reading): (&NodeName, &GateReading)| {
            let result = reading.last_result.as_ref().map(|(_, result)| result);
            GateView::new(gate, node.to_string(), result)
        };
        readings.map(view).collect()
    };
    group.active_gates().iter().flat_map(view).collect()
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
    let cluster = local_node.cluster();
    let (group, rollout) = find_rollout(cluster, group_name, id)?;
    let reports = local_node.coordinator().map(|coordinator| coordinator.reports());
    let nodes = group.members.iter().map(|(node, member)| {
        let report = reports.and_then(|reports| reports.fresh_report(now, cluster, *node));
        let service = report.and_then(|report| report.services.get(group_name));
        let is_moving =
            member.state == MemberState::New || cluster.permit_in(group_name, *node).is_some();
        let target = rollout.target().filter(|_| is_moving && !rollout.phase.is_over());
        let moving_service = service.zip(target);
        RolloutNode {
            activity: moving_service.map(|(service, target)| {
                ServerActivity::new(service, target, cluster.min_healthy(group))
            }),
            name: cluster.node_name(*node),
            standing: member.state,
            version: served_version(cluster, member, service),
            condition: match (reports, service) {
                (None, _) => None,
                _ if cluster.is_in_maintenance(*node) => cluster.describe_maintenance(*node),
                (Some(_), Some(service)) => Some(describe_condition(&service.condition)),
                (Some(_), None) => Some("silent".to_owned()),
            },
            staged: report.map(|report| report.staged.contains(&rollout.release)),
            fetched: report.and_then(|report| report.fetching.get(&rollout.release).copied()),
            permit: cluster.permit_in(&rollout.group, *node).map(|permit| permit.id.to_string()),
            failure: rollout.failed_members.get(node).cloned(),
            left_open: local_node.coordinator().and_then(|leader| {
                leader.undrained_connections().count(group_name, rollout.id, *node)
            }),
            foreign_port: service.and_then(|it| it.foreign_port.clone()),
            notes: service
                .and_then(|it| it.notes.clone())
                .filter(|(rollout_id, _)| *rollout_id == rollout.id)
                .unwrap_or_default()
                .1,
            warnings: service
                .and_then(|it| it.visit.warnings.clone())
                .filter(|(rollout_id, _)| *rollout_id == rollout.id)
                .unwrap_or_default()
                .1,
            cause: moving_service.and_then(|(service, target)| {
                let spare_cause = service.spare_on(target).and_then(ServiceCondition::cause);
                Some(spare_cause.or_else(|| service.condition_on(target)?.cause())?.to_owned())
            }),
            start_failure: service
                .and_then(|service| service.start_failure.clone())
                .filter(|it| {
                    it.attempt == (rollout.id, rollout.resume_count) && !rollout.phase.is_over()
                })
                .map(|it| StartFailureView { kind: it.kind, reason: it.reason }),
            ready_in: service
                .filter(|service| {
                    matches!(
                        service.condition,
                        ServiceCondition::Available | ServiceCondition::Settling
                    )
                })
                .map(|it| it.slot),
            prepared: member.prepared,
            instances: service
                .map(|service| instance_views(cluster, member.ports, service))
                .unwrap_or_default(),
        }
    });
    let mut nodes: Vec<_> = nodes.collect();
    nodes.sort_by(|a, b| super::format::compare_names(&a.name, &b.name));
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
