//! Disruption budget: whether one more member may go, by the caps of the groups in which its permit counts.

use std::collections::{BTreeMap, BTreeSet};

use crate::coordinator::evidence::Evidence;
use crate::fleet::Fleet;
use crate::fleet::cap::Allowance;
use crate::fleet::group::Group;
use crate::fleet::permit::PermitKind;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId, ZoneName};
use baton_base::time::Instant;

/// Members out of service in all groups that a judgment affects, updated with each grant.
#[derive(Debug)]
pub(super) struct DisruptionBudget<'a> {
    fleet: &'a Fleet,
    groups: BTreeMap<&'a GroupName, Out<'a>>,
}

#[derive(Debug)]
struct Out<'a> {
    group: &'a Group,
    allowance: Allowance<'a>,
    /// U without the holders of a permit for this group, as it is stored in the log.
    unavailable: BTreeSet<NodeId>,
    /// D: members with an open permit.
    disrupted: BTreeSet<NodeId>,
    /// U ∪ D.
    all: BTreeSet<NodeId>,
}

impl<'a> DisruptionBudget<'a> {
    /// Counts the members out of service in `name`. Below the fourth level, a permit also counts in every group that shares a
    /// member with it.
    pub(super) fn around(
        now: Instant,
        fleet: &'a Fleet,
        evidence: &Evidence,
        name: &GroupName,
    ) -> Self {
        let own = fleet.groups().get(name);
        let shares = |group: &Group| {
            own.is_some_and(|own| group.counted().any(|node| own.members.contains_key(&node)))
        };
        let touched = fleet.groups().iter().filter(|(it, group)| {
            *it == name || (fleet.counts_in(Some(name), it) && shares(group))
        });
        let out = touched.map(|(name, group)| (name, Out::of(now, fleet, evidence, name, group)));
        Self { fleet, groups: out.collect_map() }
    }

    /// Whether the caps of all groups that count `node` allow a permit of `kind` for it.
    pub(super) fn admits(&self, node: NodeId, kind: PermitKind) -> bool {
        self.holding(node).all(|(_, out)| out.admits(node, kind))
            && (kind == PermitKind::Repair || self.emptied_zone(node).is_none())
    }

    /// Returns the zone that cannot do without `node` now.
    pub(super) fn emptied_zone(&self, node: NodeId) -> Option<&'a ZoneName> {
        self.holding(node).find_map(|(_, out)| {
            self.fleet.emptied_zone((out.group, true), (&out.disrupted, &out.unavailable), node)
        })
    }

    /// Records that `node` gets a permit.
    pub(super) fn take(&mut self, node: NodeId) {
        for out in self.groups.values_mut().filter(|out| out.group.counts(node)) {
            out.disrupted.insert(node);
            out.all.insert(node);
        }
    }

    /// Returns U of each group that counts `node`, without those who held a permit for that group before this judgment.
    pub(super) fn unavailable_beside(
        &self,
        node: NodeId,
    ) -> impl Iterator<Item = (&'a GroupName, impl Iterator<Item = NodeId>)> {
        self.holding(node).map(|(name, out)| (name, out.unavailable.iter().copied()))
    }

    /// Returns the groups in which there is no room for `node`.
    pub(super) fn full(&self, node: NodeId) -> impl Iterator<Item = &'a GroupName> {
        let full =
            self.holding(node).filter(move |(_, out)| !out.admits(node, PermitKind::Restart));
        full.map(|(name, _)| name)
    }

    fn holding(&self, node: NodeId) -> impl Iterator<Item = (&'a GroupName, &Out<'a>)> {
        let groups = self.groups.iter().map(|(name, out)| (*name, out));
        groups.filter(move |(_, out)| out.group.counts(node))
    }
}

impl<'a> Out<'a> {
    fn of(
        now: Instant,
        fleet: &Fleet,
        evidence: &Evidence,
        name: &GroupName,
        group: &'a Group,
    ) -> Self {
        let allowance = fleet.allowance(group, true).unwrap_or(Allowance::Cap(0));
        let unavailable = evidence.unavailable(now, fleet, name, group);
        let disrupted = fleet.disrupted(name, group);
        let all = unavailable.union(&disrupted).copied().collect_set();
        // A permit for another group may close with a proof that says nothing about this one. One for maintenance closes
        // with a proof for all groups.
        let proves = |node: &NodeId| {
            fleet
                .permit_in(name, *node)
                .is_some_and(|it| it.is_for(name) || it.maintenance().is_some())
        };
        let unavailable = unavailable.into_iter().filter(|node| !proves(node)).collect_set();
        Self { group, allowance, unavailable, disrupted, all }
    }

    fn admits(&self, node: NodeId, kind: PermitKind) -> bool {
        self.allowance.admits(kind, (&self.disrupted, &self.all), node)
    }
}
