//! The state of each server in a rollout.

use baton_base::slot::Slot;
use baton_base::time::Instant;
use baton_protocol::node::Node;
use baton_rollout::group::state::{Group, GroupMember, MemberState};
use baton_rollout::health::report::{ServiceCondition, ServiceReport, StartFailureKind};
use baton_rollout::rollout::state::Rollout;
use baton_rollout::state::ClusterState;
use baton_traffic::balancer::ports::Ports;
use serde::{Deserialize, Serialize};

use crate::view::{ServerActivity, compare_names};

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
pub(in crate::view) fn served_version(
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

pub(super) fn server_views(
    local_node: &Node,
    now: Instant,
    group: &Group,
    rollout: &Rollout,
) -> Vec<RolloutNode> {
    let (cluster, group_name) = (local_node.cluster(), &rollout.group);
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
    nodes.sort_by(|a, b| compare_names(&a.name, &b.name));
    nodes
}
