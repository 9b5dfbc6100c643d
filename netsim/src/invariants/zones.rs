//! Rule Zones: no node takes its service down while all other servers of its zone are down.
//! `admission` calls this for the first step of a holder, with the servers that are known to be
//! down.

use std::collections::BTreeSet;

use baton_base::id::NodeId;
use baton_rollout::cluster::permit::Permit;
use baton_rollout::cluster::zones::ZonePolicy;

use super::InvariantChecker;
use crate::host::simulated_host::SimulatedHost;
use crate::run::mesh::group;

pub(super) fn check(
    checker: &InvariantChecker,
    hosts: &[SimulatedHost],
    (machine, permit): (&SimulatedHost, &Permit),
    down: &BTreeSet<NodeId>,
) -> Result<(), String> {
    let (cluster, own) = (&checker.newest, &machine.config);
    let Some(group) =
        cluster.groups().get(&group()).filter(|it| it.policy.zones != ZonePolicy::Ignore)
    else {
        return Ok(());
    };
    let counted = hosts
        .iter()
        .map(|it| &it.config)
        .filter(|config| config.node != own.node && group.counts(config.node));
    let (mates, others): (Vec<_>, Vec<_>) = counted.partition(|it| it.zone == own.zone);
    let has_two_slots =
        group.members.get(&own.node).is_some_and(|it| it.ports.side_by_side.is_some());
    if mates.is_empty()
        || others.is_empty()
        || permit.step().is_some() && (has_two_slots || checker.rolled_back_recently())
    {
        return Ok(());
    }
    let is_taken = |node| {
        super::site::service_permit(cluster, node).is_some_and(|held| {
            checker.used_permits.contains(&held.id)
                && held.step().is_none_or(|step| {
                    step.kind == baton_rollout::cluster::permit::PermitKind::Restart
                })
        }) && checker.down_since.contains_key(&node)
    };
    let is_in_use = !machine.service.awaits_traffic && !checker.down_since.contains_key(&own.node);
    match mates.iter().all(|mate| down.contains(&mate.node) || is_taken(mate.node))
        && (is_in_use || mates.iter().any(|it| is_taken(it.node)))
    {
        true => Err(format!(
            "rule Zones: permit {} takes the last serving server of zone {:?}",
            permit.id, own.zone
        )),
        false => Ok(()),
    }
}
