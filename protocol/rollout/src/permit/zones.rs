//! Keeping a server of each zone in service (rule Zones of `docs/safety.md`).
//!
//! A zone is a failure domain. A cloud balancer may send a zone's traffic only to the servers in
//! that zone, so emptying one can cause an outage.

use std::collections::BTreeSet;

use crate::group::state::Group;
use crate::state::ClusterState;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId, ZoneName};
use baton_base::mutant::{self, Mutant};
use baton_document::policy::ZonePolicy;

impl ClusterState {
    /// Returns the zone of a member.
    pub fn zone_of(&self, node: NodeId) -> Option<&ZoneName> {
        self.members.get(&node)?.zone.as_ref()
    }

    /// Returns the zone that would have no server of `group` in service if `node` went down.
    /// `disrupted` holds the servers that have a permit to be out of service, and `unavailable`
    /// those that are not proven to serve.
    pub fn emptied_zone(
        &self,
        (group, is_for_rollout): (&Group, bool),
        (disrupted, unavailable): (&BTreeSet<NodeId>, &BTreeSet<NodeId>),
        node: NodeId,
    ) -> Option<&ZoneName> {
        let zone = self.zone_of(node).filter(|_| {
            group.document.policy.zones != ZonePolicy::Ignore
                && !mutant::active(Mutant::ZoneEmptied)
        })?;
        let (same_zone, other_zones): (Vec<_>, Vec<_>) = group
            .counted_members()
            .filter(|it| *it != node)
            .partition(|it| self.zone_of(*it) == Some(zone));
        let is_rollback = is_for_rollout && group.is_rolling_back();
        let keeps_serving = is_for_rollout
            && group.members.get(&node).is_some_and(|it| it.ports.side_by_side.is_some());
        let has_limit_override = is_rollback
            && group.active_rollout().is_some_and(|it| it.limits.max_unavailable.is_some());
        // With a single zone, the cap alone is enough.
        if same_zone.is_empty() || other_zones.is_empty() || keeps_serving || has_limit_override {
            return None;
        }
        let is_last_in_zone = same_zone
            .iter()
            .all(|server| disrupted.contains(server) || unavailable.contains(server));
        // Dead servers hold up neither a rollback nor the update of a server that is down itself.
        let must_wait = !(is_rollback || unavailable.contains(&node))
            || same_zone.iter().any(|it| disrupted.contains(it));
        (is_last_in_zone && must_wait).then_some(zone)
    }

    /// Returns the message that explains why `node` must stay in service.
    pub fn last_in_zone_message(&self, node: NodeId, group: &GroupName, zone: &ZoneName) -> String {
        format!("{} is the last server of {group} that serves in zone {zone}", self.node_name(node))
    }

    /// Returns the members of `pending_members` that may be updated next: all of them, or with
    /// [`ZonePolicy::OneByOne`] those in the zone that the rollout has begun. `holders` have a
    /// permit, and `default_next` would go next.
    pub fn next_in_zone_order(
        &self,
        group: &Group,
        pending_members: &BTreeSet<NodeId>,
        holders: &BTreeSet<NodeId>,
        default_next: NodeId,
    ) -> BTreeSet<NodeId> {
        if group.document.policy.zones != ZonePolicy::OneByOne || group.is_rolling_back() {
            return pending_members.clone();
        }
        let is_in_begun_zone = |node: &&NodeId| {
            group.counted_members().any(|server| {
                !pending_members.contains(&server) && self.zone_of(server) == self.zone_of(**node)
            })
        };
        let next_member = pending_members
            .intersection(holders)
            .next()
            .or_else(|| pending_members.iter().find(is_in_begun_zone));
        let zone = self.zone_of(next_member.copied().unwrap_or(default_next));
        pending_members.iter().copied().filter(|it| self.zone_of(*it) == zone).collect_set()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::command::ClusterCommand;

    use crate::permit::state::PermitKind::Restart;
    use crate::tests::{TestCluster, node};
    use baton_base::id::Incarnation;
    use baton_document::stored_v7::PolicyChange;

    /// Returns a rollout on seven servers, of which three may be down. The first two are in zone a,
    /// and the others in b.
    fn in_zones(zones: Option<ZonePolicy>) -> TestCluster {
        let mut mesh = TestCluster::new(7, "3");
        for number in 1..=7 {
            let (addresses, zone) = (
                mesh.cluster.members()[&node(number)].addresses.clone(),
                if number <= 2 { "a" } else { "b" },
            );
            mesh.submit_ok(
                number,
                ClusterCommand::Describe {
                    addresses,
                    incarnation: Incarnation(1),
                    zone: Some(zone.parse().ok()),
                },
            );
        }
        let change = PolicyChange { zones, ..PolicyChange::default() };
        mesh.submit_ok(1, mesh.policy_command(&mesh.group, change));
        mesh
    }

    #[test]
    fn permit_for_last_server_of_a_zone_is_rejected_unless_zones_are_ignored() {
        let refusal =
            in_zones(Some(ZonePolicy::Keep)).grant(&[1], Restart, &[2]).unwrap_err().to_string();
        insta::assert_snapshot!(refusal, @"n1 is the last server of web that serves in zone a");
        assert_eq!(in_zones(Some(ZonePolicy::Keep)).grant(&[1], Restart, &[3]), Ok(()));
        assert_eq!(in_zones(Some(ZonePolicy::Ignore)).grant(&[1], Restart, &[2]), Ok(()));
    }

    #[test]
    fn rollout_finishes_one_zone_before_the_next() {
        let TestCluster { cluster, group, .. } = &in_zones(Some(ZonePolicy::OneByOne));
        let nodes = |numbers: &[u8]| BTreeSet::from_iter(numbers.iter().map(|it| node(*it)));
        let in_turn = |behind, holders, first| {
            cluster.next_in_zone_order(
                &cluster.groups()[group],
                &nodes(behind),
                &nodes(holders),
                node(first),
            )
        };
        assert_eq!(in_turn(&[1, 2, 3, 4, 5, 6, 7], &[], 2), nodes(&[1, 2]));
        assert_eq!(in_turn(&[1, 2, 3, 4, 5, 6, 7], &[1], 3), nodes(&[1, 2]));
        assert_eq!(in_turn(&[1, 2, 6, 7], &[], 1), nodes(&[6, 7]));
    }
}
