//! Invariant: no node takes its service down while all other servers of its zone are down (rule
//! Zones). `admission` calls this when a node first acts on its permit to go down.

use std::collections::BTreeSet;

use baton_base::id::NodeId;
use baton_document::policy::ZonePolicy;
use baton_rollout::permit::state::Permit;

use super::InvariantChecker;
use crate::host::simulated_host::SimulatedHost;
use crate::run::mesh::group;

/// Checks that `machine` may take its service down under `permit`. `down` has the servers that are
/// known to be down.
pub(super) fn check(
    checker: &InvariantChecker,
    hosts: &[SimulatedHost],
    (machine, permit): (&SimulatedHost, &Permit),
    down: &BTreeSet<NodeId>,
) -> Result<(), String> {
    let (cluster, own_config) = (&checker.newest_state, &machine.config);
    let Some(group) =
        cluster.groups().get(&group()).filter(|it| it.document.policy.zones != ZonePolicy::Ignore)
    else {
        return Ok(());
    };
    let other_members = hosts
        .iter()
        .map(|it| &it.config)
        .filter(|config| config.node != own_config.node && group.counts(config.node));
    let (zone_peers, servers_in_other_zones): (Vec<_>, Vec<_>) =
        other_members.partition(|it| it.zone == own_config.zone);
    let has_two_slots =
        group.members.get(&own_config.node).is_some_and(|it| it.ports.side_by_side.is_some());
    // The rule does not apply to a zone of one server or a group in one zone. Nor does it apply to
    // a rollout step on a server with two instances side by side, or during a rollback.
    if zone_peers.is_empty()
        || servers_in_other_zones.is_empty()
        || permit.step().is_some() && (has_two_slots || checker.rolled_back_recently())
    {
        return Ok(());
    }
    let is_taken_down = |node| {
        super::site::service_permit(cluster, node).is_some_and(|peer_permit| {
            checker.used_permits.contains(&peer_permit.id)
                && peer_permit.step().is_none_or(|step| {
                    step.kind == baton_rollout::permit::state::PermitKind::Restart
                })
        }) && checker.down_since.contains_key(&node)
    };
    let is_in_use =
        !machine.service.awaits_traffic && !checker.down_since.contains_key(&own_config.node);
    match zone_peers.iter().all(|peer| down.contains(&peer.node) || is_taken_down(peer.node))
        && (is_in_use || zone_peers.iter().any(|it| is_taken_down(it.node)))
    {
        true => Err(format!(
            "rule Zones: permit {} takes the last serving server of zone {:?}",
            permit.id, own_config.zone
        )),
        false => Ok(()),
    }
}
