//! Disruption budget: decides whether one more member may get a permit to go out of service. That
//! must not exceed the cap (how many servers may be out at once) of any group in which the permit
//! counts.

use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::ClusterState;
use crate::cluster::cap::CapRule;
use crate::cluster::group::Group;
use crate::cluster::permit::PermitKind;
use crate::coordinator::health_reports::HealthReports;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId, ZoneName};
use baton_base::time::Instant;

/// Members out of service in all groups that a judgment affects, updated with each grant.
#[derive(Debug)]
pub(super) struct DisruptionBudget<'a> {
    cluster: &'a ClusterState,
    groups: BTreeMap<&'a GroupName, GroupBudget<'a>>,
}

#[derive(Debug)]
struct GroupBudget<'a> {
    group: &'a Group,
    cap_rule: CapRule<'a>,
    /// Unavailable members, without those that have a permit for this group. The log stores this
    /// set.
    unavailable: BTreeSet<NodeId>,
    /// Members with an open permit.
    disrupted: BTreeSet<NodeId>,
    /// Members that are unavailable or have an open permit.
    out_of_service: BTreeSet<NodeId>,
}

impl<'a> DisruptionBudget<'a> {
    /// Counts the members that are out of service in the group `name`. Below level 4, a permit also
    /// counts in every group that shares a member with it.
    pub(super) fn for_group(
        now: Instant,
        cluster: &'a ClusterState,
        reports: &HealthReports,
        name: &GroupName,
    ) -> Self {
        let judged_group = cluster.groups().get(name);
        let shares_member = |group: &Group| {
            judged_group.is_some_and(|judged_group| {
                group.counted_members().any(|node| judged_group.members.contains_key(&node))
            })
        };
        let affected_groups = cluster.groups().iter().filter(|(other_name, group)| {
            *other_name == name
                || (cluster.counts_in(Some(name), other_name) && shares_member(group))
        });
        let budgets = affected_groups
            .map(|(name, group)| (name, GroupBudget::new(now, cluster, reports, name, group)));
        Self { cluster, groups: budgets.collect_map() }
    }

    /// Whether the caps of all groups that count `node` allow a permit of `kind` for it.
    pub(super) fn admits(&self, node: NodeId, kind: PermitKind) -> bool {
        self.groups_counting(node).all(|(_, budget)| budget.admits(node, kind))
            && (kind == PermitKind::Repair || self.emptied_zone(node).is_none())
    }

    /// Returns the zone that would have no server left without `node`.
    pub(super) fn emptied_zone(&self, node: NodeId) -> Option<&'a ZoneName> {
        self.groups_counting(node).find_map(|(_, budget)| {
            self.cluster.emptied_zone(
                (budget.group, true),
                (&budget.disrupted, &budget.unavailable),
                node,
            )
        })
    }

    pub(super) fn record_grant(&mut self, node: NodeId) {
        for budget in self.groups.values_mut().filter(|budget| budget.group.counts(node)) {
            budget.disrupted.insert(node);
            budget.out_of_service.insert(node);
        }
    }

    /// Returns the unavailable members of each group that counts `node`, except those that held a
    /// permit for that group before this judgment.
    pub(super) fn unavailable_by_group(
        &self,
        node: NodeId,
    ) -> impl Iterator<Item = (&'a GroupName, impl Iterator<Item = NodeId>)> {
        self.groups_counting(node).map(|(name, budget)| (name, budget.unavailable.iter().copied()))
    }

    /// Returns the groups in which there is no room for `node`.
    pub(super) fn full_groups(&self, node: NodeId) -> impl Iterator<Item = &'a GroupName> {
        let full_budgets = self
            .groups_counting(node)
            .filter(move |(_, budget)| !budget.admits(node, PermitKind::Restart));
        full_budgets.map(|(name, _)| name)
    }

    fn groups_counting(
        &self,
        node: NodeId,
    ) -> impl Iterator<Item = (&'a GroupName, &GroupBudget<'a>)> {
        let groups = self.groups.iter().map(|(name, budget)| (*name, budget));
        groups.filter(move |(_, budget)| budget.group.counts(node))
    }
}

impl<'a> GroupBudget<'a> {
    fn new(
        now: Instant,
        cluster: &ClusterState,
        reports: &HealthReports,
        name: &GroupName,
        group: &'a Group,
    ) -> Self {
        let cap_rule = cluster.cap_rule(group, true).unwrap_or(CapRule::Cap(0));
        let unavailable = reports.unavailable(now, cluster, name, group);
        let disrupted = cluster.disrupted(name, group);
        let unavailable_or_disrupted = unavailable.union(&disrupted).copied().collect_set();
        // A permit for another group may close with a proof that says nothing about this group. A
        // maintenance permit closes with a proof for all groups.
        let has_covering_permit = |node: &NodeId| {
            cluster
                .permit_in(name, *node)
                .is_some_and(|permit| permit.is_for_group(name) || permit.maintenance().is_some())
        };
        let unavailable =
            unavailable.into_iter().filter(|node| !has_covering_permit(node)).collect_set();
        Self { group, cap_rule, unavailable, disrupted, out_of_service: unavailable_or_disrupted }
    }

    fn admits(&self, node: NodeId, kind: PermitKind) -> bool {
        self.cap_rule.admits(kind, (&self.disrupted, &self.out_of_service), node)
    }
}
