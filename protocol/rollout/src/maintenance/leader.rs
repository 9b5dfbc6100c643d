//! Judges a request for maintenance: grants its permit (the permission to go out of service), or
//! explains why it waits.
//!
//! A server in maintenance is out of service in all its groups, and as a voter. So its permit must
//! fit both the cap of each group (how many of its servers may be out of service at once) and the
//! limit for absent voters.

use super::state::{Maintenance, WorkState};
use crate::group::state::Group;
use crate::health::leader::reports::{HealthReports, unreachable_voters};
use crate::health::leader::status::GroupStatus;
use crate::log::command::MaintenanceGrant;
use crate::permit::state::{Permit, has_room};
use crate::state::ClusterState;
use baton_base::id::NodeId;
use baton_base::time::Instant;
use baton_problem::fix::Fix;

/// Returns the grant for a maintenance request.
///
/// # Errors
/// The server may not go out of service yet. The message says why.
pub fn judge(
    now: Instant,
    cluster: &ClusterState,
    reports: &HealthReports,
    node: NodeId,
    request: &Maintenance,
) -> Result<MaintenanceGrant, String> {
    // The API also calls this for a server that has its permit and waits to begin, so that permit
    // must not block it.
    if let Some(permit) = cluster.permit_of(node).filter(|permit| permit.maintenance().is_none()) {
        return Err(format!(
            "{} holds permit {} for a rollout",
            cluster.node_name(node),
            permit.id
        ));
    }
    if let Some(rollout) = cluster.groups().values().find_map(Group::active_rollout)
        && request.is_upgrade()
    {
        return Err(rollout.conflict().to_string());
    }
    if reports.is_duplicated(now, node) {
        return Err(format!("{} is there twice, from a cloned disk", cluster.node_name(node)));
    }
    if reports.fresh_report(now, cluster, node).is_none() || cluster.is_absent(node) {
        return Err(format!("{} is silent", cluster.node_name(node)));
    }
    let mut grant = MaintenanceGrant {
        node,
        maintenance: request.id,
        judged_at: cluster.applied(),
        unavailable: std::collections::BTreeMap::new(),
        unreachable_voters: unreachable_voters(now, cluster, reports),
    };
    for status @ GroupStatus { name, group, .. } in
        reports.groups(now, cluster).filter(|it| it.group.counts(node))
    {
        let limit = group.maintenance_limit().map_err(|error| format!("{name}: {error}"))?;
        if !status.traffic().ignored_watchers().is_empty() {
            return Err(format!("{name} goes back, and one of its balancers cannot be read"));
        }
        let unavailable = status.unavailable();
        let mut out_of_service = cluster.disrupted(name, group);
        out_of_service.extend(&unavailable);
        if !has_room(limit, &out_of_service, node) {
            let other_servers = out_of_service.into_iter().filter(|it| *it != node);
            let absences = describe_absences(status, other_servers);
            return Err(format!("{limit} of {name} may be out of service at once, and {absences}"));
        }
        if let Some(zone) = cluster.emptied_zone(
            (group, false),
            (&cluster.disrupted(name, group), &unavailable),
            node,
        ) {
            return Err(cluster.last_in_zone_message(node, name, zone));
        }
        grant.unavailable.insert(name.clone(), unavailable);
    }
    let is_away = |node: &NodeId| {
        cluster.is_in_maintenance(*node) || reports.fresh_report(now, cluster, *node).is_none()
    };
    if let Some(other_watcher) = cluster.other_watchers(node).into_iter().find(is_away) {
        let (name, other) = (cluster.node_name(node), cluster.node_name(other_watcher));
        return Err(format!("{name} and {other} read the same balancers, and {other} is away"));
    }
    let mut away_voters = cluster.voters_in_maintenance();
    away_voters.extend(&grant.unreachable_voters);
    if !cluster.can_voters_spare(&away_voters, node) {
        let others = away_voters.into_iter().filter(|it| *it != node);
        let others: Vec<_> = others.map(|it| cluster.node_name(it)).collect();
        let limit = cluster.voter_limit();
        return Err(format!(
            "{limit} of the voters may be away at once, and these are: {}",
            others.join(", ")
        ));
    }
    if cluster.permit_of(node).is_none()
        && reports.groups(now, cluster).any(|it| it.must_hand_over_lease(node))
    {
        return Err(format!("{} first hands over its workers with once", cluster.node_name(node)));
    }
    Ok(grant)
}

/// Describes the servers that use up a cap. Several servers whose maintenance has not failed are
/// counted instead of named.
fn describe_absences(
    status: GroupStatus<'_>,
    out_of_service: impl Iterator<Item = NodeId>,
) -> String {
    let cluster = status.cluster;
    let is_in_normal_maintenance = |node: &NodeId| {
        let maintenance = cluster.permit_of(*node).and_then(Permit::maintenance);
        maintenance
            .is_some_and(|maintenance| !matches!(maintenance.state, WorkState::Failed { .. }))
    };
    let (mut nodes_to_count, mut nodes_to_name): (Vec<_>, Vec<_>) =
        out_of_service.partition(is_in_normal_maintenance);
    if nodes_to_count.len() == 1 {
        nodes_to_name.append(&mut nodes_to_count);
    }
    let count = (!nodes_to_count.is_empty())
        .then(|| format!("{} are in maintenance: {}", nodes_to_count.len(), Fix::status()));
    Vec::from_iter(
        nodes_to_name.into_iter().map(|node| describe_absence(status, node)).chain(count),
    )
    .join("; ")
}

/// Describes why `node` is out of service in a group.
fn describe_absence(status: GroupStatus<'_>, node: NodeId) -> String {
    let GroupStatus { cluster, name: group, .. } = status;
    let (name, state) = (cluster.node_name(node), status.describe_unavailability(node));
    if let Some(task) = cluster.permit_in(group, node).and_then(Permit::task) {
        return format!("{name} runs the task {} of {}", task.name, task.group);
    }
    match cluster.permit_in(group, node).filter(|permit| permit.step().is_some()) {
        Some(permit) => format!("{name} holds permit {} ({state})", permit.id),
        None => match status.balancer_problem(node) {
            Some(problem) => format!("{name} is {state}, but {problem}"),
            None => format!("{name} is {state}"),
        },
    }
}
