//! Permits for maintenance: which request may go next, and why the others wait.
//!
//! A server in maintenance is out of service in all its groups, and as a voter. So it must fit all these caps at once.

use std::collections::BTreeSet;

use crate::coordinator::Coordinator;
use crate::coordinator::evidence::Evidence;
use crate::coordinator::once::Seating;
use crate::fleet::Fleet;
use crate::fleet::cap::has_room;
use crate::fleet::command::{Command, MaintenanceGrant};
use crate::fleet::group::Group;
use crate::fleet::maintenance::Maintenance;
use crate::fleet::maintenance::WorkState;
use crate::fleet::permit::Permit;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId};
use baton_base::time::Instant;

use super::Output;

impl Coordinator {
    /// Proposes a permit for the oldest request that fits the caps, and returns whether there is one. The next request
    /// is judged when this permit is in the log.
    pub(super) fn grant_maintenance(&mut self, now: Instant, fleet: &Fleet) -> bool {
        if self.granting.is_some() {
            return false;
        }
        let mut requests: Vec<_> = fleet.waiting().iter().collect();
        requests.sort_by_key(|(_, request)| request.id);
        let judge = |(node, request): (&NodeId, &Maintenance)| {
            judge(now, fleet, &self.evidence, *node, request).ok()
        };
        let Some(grant) = requests.into_iter().find_map(judge) else { return false };
        self.granting = Some(now);
        self.outputs.push_back(Output::Propose(Command::GrantMaintenance(grant)));
        true
    }
}

/// Returns the permit for a request.
///
/// # Errors
/// The server may not go now. The text says why.
pub fn judge(
    now: Instant,
    fleet: &Fleet,
    evidence: &Evidence,
    node: NodeId,
    request: &Maintenance,
) -> Result<MaintenanceGrant, String> {
    // The API also calls this for a holder that waits to begin, so its own permit is no obstacle.
    if let Some(permit) = fleet.permit_of(node).filter(|permit| permit.maintenance().is_none()) {
        return Err(format!("{} holds permit {} for a rollout", fleet.called(node), permit.id));
    }
    if let Some(rollout) = fleet.groups().values().find_map(Group::active)
        && request.is_upgrade()
    {
        return Err(rollout.conflict().to_string());
    }
    if evidence.is_double(now, node) {
        return Err(format!("{} is there twice, from a cloned disk", fleet.called(node)));
    }
    if evidence.fresh(now, fleet, node).is_none() || fleet.is_absent(node) {
        return Err(format!("{} is silent", fleet.called(node)));
    }
    let mut grant = MaintenanceGrant {
        node,
        maintenance: request.id,
        judged_at: fleet.applied(),
        unavailable: std::collections::BTreeMap::new(),
        silent_voters: silent_voters(now, fleet, evidence),
    };
    for (name, group) in fleet.groups().iter().filter(|(_, group)| group.counts(node)) {
        let limit = group.maintenance_limit().map_err(|error| format!("{name}: {error}"))?;
        if !evidence.passed_over(now, fleet, name).is_empty() {
            return Err(format!("{name} goes back, and one of its balancers cannot be read"));
        }
        let unavailable = evidence.unavailable(now, fleet, name, group);
        let mut out = fleet.disrupted(name, group);
        out.extend(&unavailable);
        if !has_room(limit, &out, node) {
            let out = out.into_iter().filter(|it| *it != node);
            let out = absences(now, fleet, evidence, name, out);
            return Err(format!("{limit} of {name} may be out of service at once, and {out}"));
        }
        if let Some(zone) =
            fleet.emptied_zone((group, false), (&fleet.disrupted(name, group), &unavailable), node)
        {
            return Err(fleet.last_in_zone(node, name, zone));
        }
        grant.unavailable.insert(name.clone(), unavailable);
    }
    let is_away = |node: &NodeId| {
        fleet.is_in_maintenance(*node) || evidence.fresh(now, fleet, *node).is_none()
    };
    if let Some(other) = fleet.other_watchers(node).into_iter().find(is_away) {
        let (name, other) = (fleet.called(node), fleet.called(other));
        return Err(format!("{name} and {other} read the same balancers, and {other} is away"));
    }
    let mut away = fleet.voters_in_maintenance();
    away.extend(&grant.silent_voters);
    if !fleet.can_voters_spare(&away, node) {
        let others = away.into_iter().filter(|it| *it != node);
        let others: Vec<_> = others.map(|it| fleet.called(it)).collect();
        let limit = fleet.voter_limit();
        return Err(format!(
            "{limit} of the voters may be away at once, and these are: {}",
            others.join(", ")
        ));
    }
    let hands_over = |group| Seating::of(now, fleet, evidence, group).is_handed_over_by(node);
    if fleet.permit_of(node).is_none() && fleet.groups().iter().any(hands_over) {
        return Err(format!("{} first hands over its workers with once", fleet.called(node)));
    }
    Ok(grant)
}

/// Returns the voters that do not answer the leader.
pub(super) fn silent_voters(now: Instant, fleet: &Fleet, evidence: &Evidence) -> BTreeSet<NodeId> {
    let voters = fleet.voters().voters.values().copied();
    voters.filter(|node| evidence.fresh(now, fleet, *node).is_none()).collect_set()
}

/// Describes the servers that use up a cap. Of several whose maintenance goes well, only the number matters.
fn absences(
    now: Instant,
    fleet: &Fleet,
    evidence: &Evidence,
    group: &GroupName,
    out: impl Iterator<Item = NodeId>,
) -> String {
    let goes_well = |node: &NodeId| {
        let work = fleet.permit_of(*node).and_then(Permit::maintenance);
        work.is_some_and(|work| !matches!(work.state, WorkState::Failed { .. }))
    };
    let (mut counted, mut named): (Vec<_>, Vec<_>) = out.partition(goes_well);
    if counted.len() == 1 {
        named.append(&mut counted);
    }
    let count = (!counted.is_empty())
        .then(|| format!("{} are in maintenance: baton status", counted.len()));
    Vec::from_iter(
        named.into_iter().map(|node| absence(now, fleet, evidence, group, node)).chain(count),
    )
    .join("; ")
}

/// Describes why `node` is out of service in a group.
fn absence(
    now: Instant,
    fleet: &Fleet,
    evidence: &Evidence,
    group: &GroupName,
    node: NodeId,
) -> String {
    let (name, complaint) = (fleet.called(node), evidence.complaint(now, fleet, group, node));
    if let Some(task) = fleet.permit_in(group, node).and_then(Permit::task) {
        return format!("{name} runs the task {} of {}", task.name, task.group);
    }
    match fleet.permit_in(group, node).filter(|permit| permit.step().is_some()) {
        Some(permit) => format!("{name} holds permit {} ({complaint})", permit.id),
        None => match evidence.balancers_objection(now, fleet, group, node) {
            Some(objection) => format!("{name} is {complaint}, but {objection}"),
            None => format!("{name} is {complaint}"),
        },
    }
}
