//! Disruption budget: decides whether one more member may get a permit to go out of service. That
//! must not exceed the group's cap (how many servers may be out at once).

use std::collections::BTreeSet;

use super::RolloutEvaluation;
use crate::group::state::Group;
use crate::permit::cap::CapRule;
use crate::permit::state::PermitKind;
use crate::state::ClusterState;
use baton_base::id::{NodeId, ReleaseId, ZoneName};

/// Members of a group that are out of service, updated with each grant.
#[derive(Debug)]
pub(super) struct DisruptionBudget<'a> {
    cluster: &'a ClusterState,
    group: &'a Group,
    cap_rule: CapRule<'a>,
    /// Unavailable members, without those that had a permit before this judgment. The log stores
    /// this set.
    pub(super) unavailable: BTreeSet<NodeId>,
    /// Members with an open permit.
    disrupted: BTreeSet<NodeId>,
    /// Members that are unavailable or have an open permit.
    out_of_service: BTreeSet<NodeId>,
}

impl<'a> RolloutEvaluation<'a> {
    /// Returns how many more servers may get a permit (the permission to restart) during a shared
    /// failure. The first one is updated alone, and the last one in the balancer is never taken
    /// out.
    pub(super) fn repairs_max(self, target: ReleaseId) -> usize {
        let Some(outage) = self.status().outage().filter(|it| it.is_shared) else {
            return usize::MAX;
        };
        if self
            .group
            .counted_members()
            .any(|node| self.has_arrived(node, target) && self.status().is_available(node))
        {
            return usize::MAX;
        }
        let is_idle =
            |node: &NodeId| !outage.keeps_in_balancer(*node) && self.status().serves_nobody(*node);
        let can_spare_one = outage.partly_failing.len() > 1
            || self.can_all_switch_files_to(target)
            || outage.failing_since.keys().any(is_idle);
        usize::from(can_spare_one && self.holders().is_empty())
    }

    pub(super) fn budget(self) -> DisruptionBudget<'a> {
        let Self { cluster, name, group, .. } = self;
        let cap_rule = cluster.cap_rule(group, true).unwrap_or(CapRule::Cap(0));
        let mut unavailable = self.status().unavailable();
        let disrupted = cluster.disrupted(name, group);
        let out_of_service = &unavailable | &disrupted;
        unavailable.retain(|node| cluster.permit_in(name, *node).is_none());
        DisruptionBudget { cluster, group, cap_rule, unavailable, disrupted, out_of_service }
    }
}

impl<'a> DisruptionBudget<'a> {
    /// Whether the cap and the zones allow a permit of `kind` for `node`.
    pub(super) fn admits(&self, node: NodeId, kind: PermitKind) -> bool {
        !self.group.counts(node)
            || self.cap_rule.admits(kind, (&self.disrupted, &self.out_of_service), node)
                && (kind == PermitKind::Repair || self.emptied_zone(node).is_none())
    }

    /// Returns the zone that would have no server left without `node`.
    pub(super) fn emptied_zone(&self, node: NodeId) -> Option<&'a ZoneName> {
        let out_of_service = (&self.disrupted, &self.unavailable);
        let zone = self.cluster.emptied_zone((self.group, true), out_of_service, node);
        zone.filter(|_| self.group.counts(node))
    }

    pub(super) fn record_grant(&mut self, node: NodeId) {
        if self.group.counts(node) {
            self.disrupted.insert(node);
            self.out_of_service.insert(node);
        }
    }
}
