//! Rule Cap: in every state S of the log, D(S) never grows beyond the current k(S). D is the set of
//! servers that count in the group and hold an open permit, and k is the cap. In addition, every
//! service that an agent has really taken down is in D.

use std::collections::BTreeSet;

use baton_base::collect::CollectTree as _;
use baton_base::id::NodeId;
use baton_rollout::cluster::ClusterState;
use baton_rollout::cluster::group::MemberState;
use baton_rollout::cluster::permit::{Permit, PermitPurpose};

use crate::engine::event::Host;
use crate::host::simulated_host::SimulatedHost;
use crate::run::mesh::group;

/// Returns |D| of the group.
pub(crate) fn open_permits(cluster: &ClusterState) -> usize {
    cluster.permits().values().filter(|permit| counts_against_cap(cluster, permit)).count()
}

/// Returns whether the holder of `permit` is in D of the group.
pub(super) fn counts_against_cap(cluster: &ClusterState, permit: &Permit) -> bool {
    match &permit.purpose {
        PermitPurpose::Rollout(step) => step.group == group(),
        PermitPurpose::Task(run) if run.group != group() => false,
        PermitPurpose::Maintenance(_) | PermitPurpose::Task(_) => {
            let group_now = cluster.groups().get(&group());
            let member = group_now.and_then(|group| group.members.get(&permit.node));
            member.is_some_and(|member| member.standing == MemberState::Counted)
                || permit.also_in.contains(&group())
        }
    }
}

/// Checks that no permit for maintenance was granted while it would leave the voters no majority.
pub(super) fn check_voter_majority(
    before: &ClusterState,
    after: &ClusterState,
) -> Result<(), String> {
    let voters = after.voters().voters.values().collect_set();
    let away = |cluster: &ClusterState| {
        let permits = cluster.permits().values().filter(|permit| permit.maintenance().is_some());
        permits.filter(|permit| voters.contains(&permit.node)).count()
    };
    let (now, most) = (away(after), (voters.len().saturating_sub(1) / 2).max(1));
    let one = after.applied() == before.applied().next();
    if !one || now <= most || now <= away(before) {
        return Ok(());
    }
    let applied = after.applied();
    Err(format!(
        "rule Cap (voters): {now} of {} are in maintenance at entry {applied}",
        voters.len()
    ))
}

/// Returns k of the group. It is computed from the text of the policy and the members that count,
/// independently of the code under test, which may be wrong. The policy applies even where that
/// code lets no node go down.
pub(super) fn limit(cluster: &ClusterState) -> u32 {
    policy_limit(cluster).max(super::rollback::limit(cluster))
}

fn policy_limit(cluster: &ClusterState) -> u32 {
    let Some(group) = cluster.groups().get(&group()) else { return 0 };
    let counted = group.members.values().filter(|it| it.standing == MemberState::Counted).count();
    let is_seamless = group.counted().all(|node| group.members[&node].ports.side_by_side.is_some());
    if counted == 1
        && (is_seamless || group.active().is_some_and(|rollout| rollout.limits.allow_downtime))
    {
        return 1; // a single server is updated with two slots, or with a person's consent
    }
    let cap = group.policy.max_unavailable.to_string();
    if cap == "10%, at least 1" {
        return u32::try_from((counted / 10).max(1)).unwrap_or(u32::MAX);
    }
    let part = |part: &str| match part.strip_suffix('%') {
        Some(percent) => Some(counted * percent.parse::<usize>().ok()? / 100),
        None => part.parse().ok(),
    };
    let limit = cap.split(',').map(part).min().flatten();
    let limit = limit.unwrap_or_else(|| panic!("what is a cap of {cap}?"));
    // If a percentage rounds down to 0 only because servers are absent, it still allows one server.
    u32::try_from(limit.max(group.absent().count().min(1))).unwrap_or(u32::MAX)
}

/// Checks that D has not grown beyond k. If entries were skipped, permits may have come before the
/// cap fell, so the higher cap counts.
pub(super) fn check_growth(before: &ClusterState, after: &ClusterState) -> Result<(), String> {
    let one = after.applied() == before.applied().next();
    let limit = if one { limit(after) } else { limit(after).max(limit(before)) };
    let now = open_permits(after);
    if now <= limit as usize || now <= open_permits(before) {
        return Ok(());
    }
    Err(format!(
        "rule Cap: {now} permits are open and {limit} may be, at entry {}",
        after.applied()
    ))
}

/// Returns the hosts whose service was really taken down by its agent, whatever the log says.
pub(super) fn taken_down_hosts(cluster: &ClusterState, hosts: &[SimulatedHost]) -> Vec<Host> {
    let Some(group) = cluster.groups().get(&group()) else { return Vec::new() };
    let taken = (0..).zip(hosts).filter(|(_, machine)| {
        machine.service.taken_down && !machine.lost && group.counts(machine.config.node)
    });
    taken.map(|(host, _)| host).collect()
}

/// Checks that each service that was taken down has an open permit, and that they are not too many.
pub(super) fn check_ground_truth(
    cluster: &ClusterState,
    hosts: &[SimulatedHost],
    fenced: &BTreeSet<NodeId>,
    returning: &BTreeSet<NodeId>,
) -> Result<(), String> {
    let mut taken = taken_down_hosts(cluster, hosts);
    taken.retain(|host| hosts.get(*host).is_none_or(|it| !returning.contains(&it.config.node)));
    for host in &taken {
        let Some(machine) = hosts.get(*host) else { continue };
        let fenced = fenced.contains(&machine.config.node);
        if super::site::service_permit(cluster, machine.config.node).is_none() && !fenced {
            return Err(format!(
                "rule Cap (services): the service of host {host} was taken down by its agent, \
                 and no permit is open for it"
            ));
        }
    }
    let most = open_permits(cluster).max(limit(cluster) as usize);
    if taken.len() > most {
        return Err(format!("rule Cap (services): {taken:?} are taken down, {most} may be"));
    }
    Ok(())
}
