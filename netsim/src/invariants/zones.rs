//! Rule Zones: no node takes its service down while all other servers of its zone are down. `admission` calls this for the first step of
//! a holder, with the servers that are known to be down.

use std::collections::BTreeSet;

use baton_base::id::NodeId;
use baton_rollout::cluster::permit::Permit;
use baton_rollout::cluster::zones::ZonePolicy;

use super::Judge;
use crate::host::simulated_host::SimulatedHost;
use crate::run::mesh::group;

pub(super) fn check(
    judge: &Judge,
    hosts: &[SimulatedHost],
    (machine, permit): (&SimulatedHost, &Permit),
    down: &BTreeSet<NodeId>,
) -> Result<(), String> {
    let (cluster, own) = (&judge.newest, &machine.config);
    let Some(group) =
        cluster.groups().get(&group()).filter(|it| it.policy.zones != ZonePolicy::Ignore)
    else {
        return Ok(());
    };
    let counted =
        hosts.iter().map(|it| &it.config).filter(|it| it.node != own.node && group.counts(it.node));
    let (mates, others): (Vec<_>, Vec<_>) = counted.partition(|it| it.zone == own.zone);
    let has_two_slots =
        group.members.get(&own.node).is_some_and(|it| it.ports.side_by_side.is_some());
    if mates.is_empty()
        || others.is_empty()
        || permit.step().is_some() && (has_two_slots || judge.has_gone_back())
    {
        return Ok(());
    }
    let is_taken = |node| {
        super::site::service_permit(cluster, node).is_some_and(|it| {
            judge.moved.contains(&it.id)
                && it.step().is_none_or(|step| {
                    step.kind == baton_rollout::cluster::permit::PermitKind::Restart
                })
        }) && judge.down_since.contains_key(&node)
    };
    let is_in_use = !machine.service.unseen && !judge.down_since.contains_key(&own.node);
    match mates.iter().all(|it| down.contains(&it.node) || is_taken(it.node))
        && (is_in_use || mates.iter().any(|it| is_taken(it.node)))
    {
        true => Err(format!(
            "rule Zones: permit {} takes the last serving server of zone {:?}",
            permit.id, own.zone
        )),
        false => Ok(()),
    }
}
