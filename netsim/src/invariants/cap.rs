//! Invariant: the number of open permits never grows beyond the cap (rule Cap). A permit allows one
//! server to take its service down, and the cap is the number of servers that may be down at once.
//! Only permits of servers that count as members of the group are included.
//!
//! In addition, every service that an agent has really taken down has such a permit.

use std::collections::BTreeSet;

use baton_base::collect::CollectTree as _;
use baton_base::id::NodeId;
use baton_rollout::group::state::MemberState;
use baton_rollout::permit::state::{Permit, PermitPurpose};
use baton_rollout::state::ClusterState;

use crate::engine::event::Host;
use crate::host::simulated_host::SimulatedHost;
use crate::run::mesh::group;

/// Returns the number of open permits that count against the cap.
pub(crate) fn open_permits(cluster: &ClusterState) -> usize {
    cluster.permits().values().filter(|permit| counts_against_cap(cluster, permit)).count()
}

/// Returns whether `permit` counts against the cap of the group.
pub(super) fn counts_against_cap(cluster: &ClusterState, permit: &Permit) -> bool {
    match &permit.purpose {
        PermitPurpose::Rollout(step) => step.group == group(),
        PermitPurpose::Task(run) if run.group != group() => false,
        PermitPurpose::Maintenance(_) | PermitPurpose::Task(_) => {
            let group_state = cluster.groups().get(&group());
            let member = group_state.and_then(|group| group.members.get(&permit.node));
            member.is_some_and(|member| member.state == MemberState::Counted)
                || permit.also_counts_in.contains(&group())
        }
    }
}

/// Checks that no permit for maintenance was granted while it would leave the voters no majority.
pub(super) fn check_voter_majority(
    before: &ClusterState,
    after: &ClusterState,
) -> Result<(), String> {
    let voters = after.voters().voters.values().collect_set();
    let voters_in_maintenance = |cluster: &ClusterState| {
        let permits = cluster.permits().values().filter(|permit| permit.maintenance().is_some());
        permits.filter(|permit| voters.contains(&permit.node)).count()
    };
    let (count_after, allowed_count) =
        (voters_in_maintenance(after), (voters.len().saturating_sub(1) / 2).max(1));
    let is_single_entry = after.applied() == before.applied().next();
    if !is_single_entry
        || count_after <= allowed_count
        || count_after <= voters_in_maintenance(before)
    {
        return Ok(());
    }
    let applied = after.applied();
    Err(format!(
        "rule Cap (voters): {count_after} of {} are in maintenance at entry {applied}",
        voters.len()
    ))
}

/// Returns the cap of the group. It is computed from the text of the policy and the members that
/// count, independently of the code under test, which may be wrong. The policy applies even where
/// that code lets no node go down.
pub(super) fn limit(cluster: &ClusterState) -> u32 {
    policy_limit(cluster).max(super::rollback::limit(cluster))
}

fn policy_limit(cluster: &ClusterState) -> u32 {
    let Some(group) = cluster.groups().get(&group()) else { return 0 };
    let member_count = group.members.values().filter(|it| it.state == MemberState::Counted).count();
    let has_two_slots =
        group.counted_members().all(|node| group.members[&node].ports.side_by_side.is_some());
    if member_count == 1
        && (has_two_slots
            || group.active_rollout().is_some_and(|rollout| rollout.limits.allow_downtime))
    {
        return 1; // a single server is updated with two slots, or with a person's consent
    }
    let cap = group.document.policy.cap().to_string();
    if cap == "10%, at least 1" {
        return u32::try_from((member_count / 10).max(1)).unwrap_or(u32::MAX);
    }
    let parse_limit = |part: &str| match part.strip_suffix('%') {
        Some(percent) => Some(member_count * percent.parse::<usize>().ok()? / 100),
        None => part.parse().ok(),
    };
    let limit = cap.split(',').map(parse_limit).min().flatten();
    let limit = limit.unwrap_or_else(|| panic!("what is a cap of {cap}?"));
    // If a percentage rounds down to 0 only because servers are absent, it still allows one server.
    u32::try_from(limit.max(group.absent_members().count().min(1))).unwrap_or(u32::MAX)
}

/// Checks that the open permits have not grown beyond the cap. If entries were skipped, permits may
/// have come before the cap fell, so the higher cap counts.
pub(super) fn check_growth(before: &ClusterState, after: &ClusterState) -> Result<(), String> {
    let is_single_entry = after.applied() == before.applied().next();
    let limit = if is_single_entry { limit(after) } else { limit(after).max(limit(before)) };
    let open_count = open_permits(after);
    if open_count <= limit as usize || open_count <= open_permits(before) {
        return Ok(());
    }
    Err(format!(
        "rule Cap: {open_count} permits are open and {limit} may be, at entry {}",
        after.applied()
    ))
}

/// Returns the hosts whose service was really taken down by its agent, whatever the log says.
pub(super) fn taken_down_hosts(cluster: &ClusterState, hosts: &[SimulatedHost]) -> Vec<Host> {
    let Some(group) = cluster.groups().get(&group()) else { return Vec::new() };
    let taken_down = (0..).zip(hosts).filter(|(_, machine)| {
        machine.service.taken_down && !machine.is_lost && group.counts(machine.config.node)
    });
    taken_down.map(|(host, _)| host).collect()
}

/// Checks that each service that was taken down has an open permit, and that they are not too many.
/// Nodes that an admin has declared `fenced` need no permit. Nodes that are `returning` from
/// maintenance are ignored.
pub(super) fn check_ground_truth(
    cluster: &ClusterState,
    hosts: &[SimulatedHost],
    fenced: &BTreeSet<NodeId>,
    returning: &BTreeSet<NodeId>,
) -> Result<(), String> {
    let mut taken_down = taken_down_hosts(cluster, hosts);
    taken_down
        .retain(|host| hosts.get(*host).is_none_or(|it| !returning.contains(&it.config.node)));
    for host in &taken_down {
        let Some(machine) = hosts.get(*host) else { continue };
        let is_fenced = fenced.contains(&machine.config.node);
        if super::site::service_permit(cluster, machine.config.node).is_none() && !is_fenced {
            return Err(format!(
                "rule Cap (services): the service of host {host} was taken down by its agent, \
                 and no permit is open for it"
            ));
        }
    }
    let allowed_count = open_permits(cluster).max(limit(cluster) as usize);
    if taken_down.len() > allowed_count {
        return Err(format!(
            "rule Cap (services): {taken_down:?} are taken down, {allowed_count} may be"
        ));
    }
    Ok(())
}
