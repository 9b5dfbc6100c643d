//! Zones of a group (rule Zones of `docs/safety.md`). A cloud's balancer may send a zone's users only to the servers there.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::fleet::Fleet;
use crate::fleet::group::Group;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId, ZoneName};
use baton_base::mutant::{self, Mutant};

/// Regard that the permits of a group have for zones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum Zones {
    /// Only the cap counts. Groups from before the fifth level have this.
    #[default]
    Ignore,
    /// A zone with several servers keeps one in service.
    Keep,
    /// The same, and a rollout finishes one zone before it begins the next.
    OneByOne,
}

impl Fleet {
    /// Returns the zone of a member.
    pub fn zone_of(&self, node: NodeId) -> Option<&ZoneName> {
        self.members.get(&node)?.zone.as_ref()
    }

    /// Returns the zone that would have no server of `group` in service if `node` went. `disrupted` is D, and `unavailable` is U.
    pub fn emptied_zone(
        &self,
        (group, is_for_rollout): (&Group, bool),
        (disrupted, unavailable): (&BTreeSet<NodeId>, &BTreeSet<NodeId>),
        node: NodeId,
    ) -> Option<&ZoneName> {
        let zone = self.zone_of(node).filter(|_| {
            group.policy.zones != Zones::Ignore && !mutant::active(Mutant::ZoneEmptied)
        })?;
        let (mates, others): (Vec<_>, Vec<_>) = group
            .counted()
            .filter(|it| *it != node)
            .partition(|it| self.zone_of(*it) == Some(zone));
        let goes_back = is_for_rollout && self.is_on_way_back(group);
        let stays_in = is_for_rollout
            && group.members.get(&node).is_some_and(|it| it.ports.side_by_side.is_some());
        let is_hurried =
            goes_back && group.active().is_some_and(|it| it.limits.max_unavailable.is_some());
        // With a single zone, the cap says all.
        if mates.is_empty() || others.is_empty() || stays_in || is_hurried {
            return None;
        }
        let is_last = mates.iter().all(|it| disrupted.contains(it) || unavailable.contains(it));
        // Dead servers hold up neither the way back nor the update of a server that is down itself.
        let must_wait = !(goes_back || unavailable.contains(&node))
            || mates.iter().any(|it| disrupted.contains(it));
        (is_last && must_wait).then_some(zone)
    }

    /// Says that `node` has to stay.
    pub fn last_in_zone(&self, node: NodeId, group: &GroupName, zone: &ZoneName) -> String {
        format!("{} is the last server of {group} that serves in zone {zone}", self.called(node))
    }

    /// Returns the members of `behind` whose turn it is: all, or those of the zone that the rollout has begun. `holders` have a permit, and
    /// `first` would go next.
    pub fn in_turn(
        &self,
        group: &Group,
        behind: &BTreeSet<NodeId>,
        holders: &BTreeSet<NodeId>,
        first: NodeId,
    ) -> BTreeSet<NodeId> {
        if group.policy.zones != Zones::OneByOne || group.is_going_back() {
            return behind.clone();
        }
        let is_begun = |node: &&NodeId| {
            group
                .counted()
                .any(|it| !behind.contains(&it) && self.zone_of(it) == self.zone_of(**node))
        };
        let next = behind.intersection(holders).next().or_else(|| behind.iter().find(is_begun));
        let zone = self.zone_of(next.copied().unwrap_or(first));
        behind.iter().copied().filter(|it| self.zone_of(*it) == zone).collect_set()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fleet::command::Command;
    use crate::fleet::level::Rise;
    use crate::fleet::permit::PermitKind::Restart;
    use crate::fleet::policy::PolicyChange;
    use crate::fleet::tests::{Mesh, node};
    use baton_base::id::Incarnation;
    use baton_base::level::Level;

    /// Returns a rollout on seven servers, of which three may be down. The first two are in zone a, and the others in b.
    fn in_zones(zones: Option<Zones>) -> Mesh {
        let mut mesh = Mesh::new(7, "3");
        mesh.ok(1, Command::RaiseLevel(Rise { level: Level::FIFTH, person: None }));
        for number in 1..=7 {
            let (addresses, zone) = (
                mesh.fleet.members()[&node(number)].addresses.clone(),
                if number <= 2 { "a" } else { "b" },
            );
            mesh.ok(
                number,
                Command::Describe {
                    addresses,
                    incarnation: Incarnation(1),
                    zone: Some(zone.parse().ok()),
                },
            );
        }
        let change = PolicyChange { zones, ..PolicyChange::default() };
        mesh.ok(1, Command::SetGroup { group: mesh.group.clone(), change, person: String::new() });
        mesh
    }

    #[test]
    fn the_log_refuses_the_last_server_of_a_zone_unless_the_group_is_older() {
        let refusal =
            in_zones(Some(Zones::Keep)).grant(&[1], Restart, &[2]).unwrap_err().to_string();
        assert!(
            refusal.contains("n1 is the last server of web that serves in zone a"),
            "{refusal}"
        );
        assert_eq!(in_zones(Some(Zones::Keep)).grant(&[1], Restart, &[3]), Ok(()));
        assert_eq!(in_zones(None).grant(&[1], Restart, &[2]), Ok(()));
    }

    #[test]
    fn a_zone_that_has_begun_ends_before_the_next() {
        let Mesh { fleet, group, .. } = &in_zones(Some(Zones::OneByOne));
        let nodes = |numbers: &[u8]| BTreeSet::from_iter(numbers.iter().map(|it| node(*it)));
        let in_turn = |behind, holders, first| {
            fleet.in_turn(&fleet.groups()[group], &nodes(behind), &nodes(holders), node(first))
        };
        assert_eq!(in_turn(&[1, 2, 3, 4, 5, 6, 7], &[], 2), nodes(&[1, 2]));
        assert_eq!(in_turn(&[1, 2, 3, 4, 5, 6, 7], &[1], 3), nodes(&[1, 2]));
        assert_eq!(in_turn(&[1, 2, 6, 7], &[], 1), nodes(&[6, 7]));
    }
}
