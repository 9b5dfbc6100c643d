//! View of servers that are in maintenance or waiting for it. A maintenance begins once the server
//! has a permit, which allows it to go out of service.

use core::fmt;

use baton_base::id::{MaintenanceId, NodeId};
use baton_base::time::Instant;
use baton_leader::Coordinator;
use baton_protocol::node::Node;
use baton_rollout::health::leader::status::GroupStatus;
use baton_rollout::health::report::{ServiceCondition, ServiceReport};
use baton_rollout::legacy_text::describe_left_open;
use baton_rollout::maintenance::leader::judge;
use baton_rollout::maintenance::state::{Maintenance, MaintenanceKind, WorkState};
use baton_rollout::state::ClusterState;
use serde::{Deserialize, Serialize};

/// Maintenance of one server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct MaintenanceView {
    /// Id of the maintenance.
    pub id: MaintenanceId,
    /// Server out of service, or to be taken out.
    pub node: String,
    /// Command, or another description of the work.
    pub work: String,
    /// Kind of the work.
    pub kind: Option<MaintenanceKind>,
    /// Person who ordered the work.
    pub person: String,
    /// Open permit; `None` while the request waits.
    pub permit: Option<String>,
    /// Command that ends the maintenance.
    pub end: String,
    /// Whether the work is a reboot, after which the server returns by itself.
    pub reboots: bool,
    /// Current state.
    pub state: MaintenanceState,
    /// Whether a service still gets new requests after its `drain.timeout`. In the status, also whether the services are not ready five minutes after the work.
    pub overdue: bool,
    /// Obstacle that the maintenance waits for, connections that its drain has left open, or the reason of its failure. Only the
    /// leader knows most of these.
    pub reason: Option<String>,
}

impl MaintenanceView {
    /// Returns whether the server stays out of service until a person acts.
    pub fn is_stuck(&self) -> bool {
        self.state == MaintenanceState::Failed
            || (self.state == MaintenanceState::Returning && self.overdue)
    }

    /// Returns whether the work replaces baton itself.
    pub fn is_upgrade(&self) -> bool {
        self.kind == Some(MaintenanceKind::Upgrade)
    }
}

/// Describes a maintenance in one sentence, with the command that ends it.
impl fmt::Display for MaintenanceView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { node, work, person, end, .. } = self;
        let reason = self.reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
        match self.state {
            MaintenanceState::Waiting if self.is_upgrade() => {
                write!(f, "{node} waits for a permit for the {work}{reason}")
            }
            MaintenanceState::Returning if self.is_upgrade() => {
                write!(
                    f,
                    "the new daemon of {node} checks the services, which have kept serving{reason}"
                )
            }
            MaintenanceState::Out if self.is_upgrade() => write!(
                f,
                "{node} has the permit for the {work}, by {person}; if that has stopped: {end}"
            ),
            MaintenanceState::Waiting => write!(
                f,
                "{node} waits for its maintenance by {person} ({work}){reason}; to withdraw it: {end}"
            ),
            MaintenanceState::Draining => {
                write!(f, "{node} is drained for its maintenance by {person} ({work}){reason}")
            }
            MaintenanceState::Out if self.reboots => {
                write!(
                    f,
                    "{node} reboots for {person}{reason}, and returns by itself; if it does not: {end}"
                )
            }
            MaintenanceState::Out => write!(
                f,
                "{node} is out of service for its maintenance by {person} ({work}){reason}; when the work is over: {end}"
            ),
            MaintenanceState::Failed => write!(
                f,
                "{node} is out of service, as its maintenance by {person} failed ({work}){reason}; fix it, then: {end}"
            ),
            MaintenanceState::Returning => {
                // The remaining lines are the log of a service that the maintenance has restarted.
                let reason = reason.lines().next().unwrap_or_default();
                write!(f, "{node} returns from its maintenance ({work}){reason}")
            }
        }
    }
}

/// State of a maintenance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum MaintenanceState {
    /// The server is in service, until the caps have room for it.
    Waiting,
    /// The balancers stop sending to the server, and running requests end.
    Draining,
    /// Nobody uses the server, so the work may begin, or goes on.
    Out,
    /// The work failed. The server stays out of service until a person returns it.
    Failed,
    /// The work is over, and the services are getting ready.
    Returning,
}

baton_base::display_as_serialized!(MaintenanceState);

/// Returns all maintenance, the oldest first.
pub fn maintenance(local_node: &Node, now: Instant) -> Vec<MaintenanceView> {
    let cluster = local_node.cluster();
    let with_permit =
        cluster.permits().values().filter_map(|it| Some((it.node, it.maintenance()?)));
    let waiting = cluster.waiting_maintenance().iter().map(|(node, request)| (*node, request));
    let mut entries: Vec<_> = with_permit.chain(waiting).collect();
    entries.sort_by_key(|(_, maintenance)| maintenance.id);
    let view = |(node, maintenance)| {
        maintenance_view(cluster, local_node.coordinator(), now, node, maintenance)
    };
    entries.into_iter().map(view).collect()
}

fn maintenance_view(
    cluster: &ClusterState,
    leader: Option<&Coordinator>,
    now: Instant,
    node: NodeId,
    maintenance: &Maintenance,
) -> MaintenanceView {
    let permit = cluster.permit_of(node).filter(|permit| permit.maintenance().is_some());
    let begun_permit = permit.filter(|permit| permit.has_begun());
    let report = leader.and_then(|leader| leader.reports().fresh_report(now, cluster, node));
    let is_drained = report.and_then(|it| it.withdrawn_under) == begun_permit.map(|it| it.id);
    let is_out_of_service = begun_permit.is_some() && (is_drained || maintenance.is_upgrade());
    let (state, reason) = match &maintenance.state {
        WorkState::Failed { reason } => (MaintenanceState::Failed, Some(reason.clone())),
        WorkState::Succeeded | WorkState::Returned => (
            MaintenanceState::Returning,
            leader
                .and_then(|coordinator| describe_unready_services(cluster, coordinator, now, node)),
        ),
        WorkState::Open if is_out_of_service => {
            let services = report.into_iter().flat_map(|it| it.services.values());
            let open_connections = services.filter_map(|it| it.condition.left_open());
            (
                MaintenanceState::Out,
                open_connections.reduce(u32::saturating_add).map(describe_left_open),
            )
        }
        WorkState::Open if begun_permit.is_some() => (
            MaintenanceState::Draining,
            leader
                .and_then(|coordinator| describe_unready_services(cluster, coordinator, now, node)),
        ),
        WorkState::Open => {
            let verdict = leader
                .map(|coordinator| judge(now, cluster, coordinator.reports(), node, maintenance));
            (MaintenanceState::Waiting, verdict.and_then(Result::err))
        }
    };
    let is_undrained =
        |service: &ServiceReport| matches!(service.condition, ServiceCondition::Undrained { .. });
    MaintenanceView {
        id: maintenance.id,
        node: cluster.node_name(node),
        work: maintenance.work.clone(),
        kind: Some(maintenance.kind()),
        person: maintenance.person.clone(),
        permit: permit.map(|permit| permit.id.to_string()),
        end: cluster.end_maintenance_hint(node),
        reboots: maintenance.ends_boot.is_some(),
        state,
        overdue: state == MaintenanceState::Draining
            && report.is_some_and(|it| it.services.values().any(is_undrained)),
        reason,
    }
}

/// Describes the services of `node` that are not available, or returns `None` if all are.
fn describe_unready_services(
    cluster: &ClusterState,
    leader: &Coordinator,
    now: Instant,
    node: NodeId,
) -> Option<String> {
    let reports = leader.reports();
    if reports.fresh_report(now, cluster, node).is_none() {
        return Some(format!("{} is silent", cluster.node_name(node)));
    }
    let unready_groups =
        reports.groups(now, cluster).filter(|it| it.group.counts(node) && !it.is_available(node));
    let describe = |status: GroupStatus<'_>| {
        let exclusion = status.traffic().describe_exclusion(node).filter(|_| status.is_ready(node));
        format!("{}: {}", status.name, exclusion.unwrap_or_else(|| status.describe_service(node)))
    };
    let descriptions: Vec<_> = unready_groups.map(describe).collect();
    (!descriptions.is_empty()).then(|| descriptions.join("; "))
}
