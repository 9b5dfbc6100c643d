//! One consistent snapshot of everything that the web page and `baton top` show.

use std::cmp::Reverse;

use baton_base::id::{GroupName, NodeId};
use baton_base::time::Instant;
use baton_mesh::trust::certificate::MemberRole;
use baton_protocol::node::Node;
use baton_rollout::group::state::{Group, MemberState};
use baton_rollout::health::report::{HealthReport, ServiceCondition};
use baton_rollout::member::state::Member;
use baton_rollout::permit::state::PermitPurpose;
use serde::{Deserialize, Serialize};

use super::{AuditView, GroupView, MeshStatus, PastRolloutView, audit, past_rollouts, status};

/// Maximum number of rollouts, and of audit log entries, in an overview.
const HISTORY_ENTRIES_MAX: usize = 200;

/// The mesh with all its servers and its recent past.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Overview {
    /// State of the mesh and its groups.
    pub status: MeshStatus,
    /// All members, by name.
    pub servers: Vec<ServerView>,
    /// Latest rollouts of all groups, the latest first.
    pub history: Vec<PastRolloutView>,
    /// Latest entries of the audit log, the latest first.
    pub audit: Vec<AuditView>,
}

/// Member, with the state of its services.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ServerView {
    /// Name of the server.
    pub name: String,
    /// Failure domain of the server.
    pub zone: Option<String>,
    /// Role of the server.
    pub role: MemberRole,
    /// Services of the server, one for each of its groups.
    pub services: Vec<ServiceView>,
}

/// Service of one group on one server.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ServiceView {
    /// Group of the service.
    pub group: String,
    /// Version that the service's users get.
    pub version: Option<String>,
    /// State of the service.
    pub state: ServiceState,
    /// Reason of that state.
    pub detail: Option<String>,
    /// Share of a release that the server has fetched so far, in percent.
    pub fetched_percent: Option<u8>,
    /// Releases on the server, if the group has plain files.
    pub directory: Option<super::DirectoryView>,
}

/// State of a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum ServiceState {
    /// The service is proven to serve.
    Serving,
    /// The server holds a permit of a rollout.
    Updating,
    /// The service has not been ready for long enough yet.
    Starting,
    /// A person works on the server.
    Maintenance,
    /// The service is not ready, or its balancer does not send to it.
    Down,
    /// The server does not answer the leader.
    Silent,
    /// A person has taken the server out of the group's count.
    Quarantined,
    /// No release is installed yet.
    Empty,
    /// No leader has told the state, or the service is ready and its balancers cannot be read.
    Unknown,
}

baton_base::display_as_serialized!(ServiceState);

impl GroupView {
    /// Returns `serving`, unless baton cannot tell whether some server gets users.
    pub fn known_serving(&self) -> Option<usize> {
        self.serving.filter(|_| !self.states.values().any(|it| *it == ServiceState::Unknown))
    }

    /// Returns whether a rollout that changed only settings was aborted, and the change has been
    /// neither completed nor undone.
    pub fn has_aborted_change(&self) -> bool {
        let aborted_rollout = self
            .last_rollout
            .as_ref()
            .filter(|rollout| rollout.phase == super::RolloutState::Aborted);
        aborted_rollout.is_some_and(|rollout| rollout.settings_only_change().is_some())
            && !self.settings.pending.is_empty()
    }

    /// Returns whether a service runs a different version from that of the last completed rollout.
    pub fn runs_other_version(&self, service: &ServiceView) -> bool {
        service.version.is_some() && service.version != self.version
    }
}

impl Overview {
    /// Returns the servers of a group, each with its service.
    pub fn members<'a>(
        &'a self,
        group: &'a str,
    ) -> impl Iterator<Item = (&'a ServerView, &'a ServiceView)> {
        let with_group_service = move |server: &'a ServerView| {
            Some((server, server.services.iter().find(|service| service.group == group)?))
        };
        self.servers.iter().filter_map(with_group_service)
    }

    /// Returns the server's role, followed by "leader" or "voter" if that applies.
    pub fn describe_role(&self, server: &ServerView) -> String {
        let duty = match self.status.leader.as_ref() == Some(&server.name) {
            true => Some("leader"),
            false => self.status.voters.contains(&server.name).then_some("voter"),
        };
        duty.map_or_else(|| server.role.to_string(), |duty| format!("{}, {duty}", server.role))
    }
}

/// Returns the overview, as far as this node knows it. Only the leader knows the state of the
/// services.
pub fn overview(local_node: &Node, now: Instant) -> Overview {
    let groups = local_node.cluster().groups().keys();
    let mut history: Vec<_> =
        groups.filter_map(|it| past_rollouts(local_node, it)).flatten().collect();
    history.sort_by_key(|rollout| Reverse(rollout.created_at));
    history.truncate(HISTORY_ENTRIES_MAX);
    let audit = audit(local_node).into_iter().rev().take(HISTORY_ENTRIES_MAX).collect();
    Overview { status: status(local_node, now), servers: servers(local_node, now), history, audit }
}

/// Returns all members, sorted by name.
pub fn servers(local_node: &Node, now: Instant) -> Vec<ServerView> {
    let view = |(node, member): (&NodeId, &Member)| {
        let groups = local_node.cluster().groups().iter();
        ServerView {
            name: member.name.to_string(),
            zone: member.zone.as_ref().map(ToString::to_string),
            role: member.role,
            services: groups
                .filter_map(|group| service_view(local_node, now, group, *node))
                .collect(),
        }
    };
    let mut servers: Vec<_> = local_node.cluster().members().iter().map(view).collect();
    // With the length first, web2 comes before web10.
    servers.sort_by_cached_key(|server| {
        let stem = server.name.trim_end_matches(|c: char| c.is_ascii_digit());
        (stem.to_owned(), server.name.len(), server.name.clone())
    });
    servers
}

fn service_view(
    local_node: &Node,
    now: Instant,
    (name, group): (&GroupName, &Group),
    node: NodeId,
) -> Option<ServiceView> {
    let (cluster, member) = (local_node.cluster(), group.members.get(&node)?);
    let status = local_node.group_status(now, name);
    let state = service_state(local_node, now, (name, group), node);
    let has_reason = !matches!(state, ServiceState::Serving | ServiceState::Silent);
    let detail = status.filter(|_| has_reason).map(|status| status.unavailability_reason(node));
    let fetched_percent = |report: &HealthReport| {
        let is_for_group_service = |release| {
            let registered_release = cluster.releases().get(release);
            registered_release.is_some_and(|registered| {
                Some(&registered.header.service) == group.service.as_ref()
            })
        };
        let (_, thousandths) =
            report.fetching.iter().find(|(release, _)| is_for_group_service(*release))?;
        u8::try_from(thousandths.min(&1_000) / 10).ok()
    };
    Some(ServiceView {
        group: name.to_string(),
        version: super::rollout::served_version(
            cluster,
            member,
            status.and_then(|status| status.service(node)),
        ),
        state,
        detail: detail.and_then(|text| text.lines().next().map(str::to_owned)),
        fetched_percent: status.and_then(|it| it.report(node)).and_then(fetched_percent),
        directory: None,
    })
}

pub(super) fn service_state(
    local_node: &Node,
    now: Instant,
    (name, group): (&GroupName, &Group),
    node: NodeId,
) -> ServiceState {
    let cluster = local_node.cluster();
    let status = local_node.group_status(now, name);
    let purpose = cluster.permit_in(name, node).map(|permit| &permit.purpose);
    if group.members.get(&node).is_some_and(|it| it.state == MemberState::Quarantined) {
        return ServiceState::Quarantined;
    }
    if matches!(purpose, Some(PermitPurpose::Maintenance(_))) {
        return ServiceState::Maintenance;
    }
    let Some(status) = status else { return ServiceState::Unknown };
    let Some(report) = status.report(node) else {
        return ServiceState::Silent;
    };
    if matches!(purpose, Some(PermitPurpose::Rollout(step)) if step.group == *name) {
        return ServiceState::Updating;
    }
    let service = report.services.get(name);
    match service.map(|service| &service.condition) {
        // A server with an activation command is available before its first release.
        Some(ServiceCondition::Available) if service.is_some_and(|it| it.release.is_none()) => {
            ServiceState::Empty
        }
        _ if status.is_in_use(node) => ServiceState::Serving,
        Some(
            ServiceCondition::Settling | ServiceCondition::Unseen | ServiceCondition::Moving { .. },
        ) => ServiceState::Starting,
        None | Some(ServiceCondition::Absent) if !group.counts(node) => ServiceState::Empty,
        // The nginx on the server itself is a part of the service.
        _ if group.has_external_balancer() => ServiceState::Down,
        _ if status.is_ready(node) && status.traffic().is_unknown(node) => ServiceState::Unknown,
        _ => ServiceState::Down,
    }
}
