//! Chooses the server that runs a group's singleton workers, those marked `once` (rule Once of
//! `docs/safety.md`).
//!
//! One server holds the singleton lease, the right to run these workers. To move it, the leader
//! recalls the lease, waits for the report that the workers have stopped, frees the lease, and
//! gives it to another server.

use super::apply::LeaseChange;
use crate::health::leader::status::GroupStatus;
use crate::health::report::ServiceCondition;
use baton_base::id::NodeId;
use baton_base::mutant::{self, Mutant};

/// Whereabouts of the workers with `once`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum Placement {
    /// A server that answers is to run them.
    Placed,
    /// They are on their way to another server.
    Moving,
    /// No server is fit to start them.
    Nowhere,
    /// Their server does not answer, and may still run them.
    Stranded,
}

impl GroupStatus<'_> {
    pub fn next_lease_change(self) -> Option<LeaseChange> {
        let Some(lease) = self.group.settings.singleton_lease else {
            return self
                .cluster
                .needs_singleton_lease(self.group)
                .then(|| self.next_holder())?
                .map(LeaseChange::Give);
        };
        let report = self.reports.fresh_report(self.now, self.cluster, lease.node);
        let is_given_up = report.is_none() && mutant::active(Mutant::OnceAfterSilence);
        if !lease.is_recalled {
            let must_recall = report.is_some() && self.must_move(lease.node);
            return (must_recall || is_given_up).then_some(LeaseChange::Recall(lease.id));
        }
        let has_stopped = report
            .and_then(|report| report.worker_limits.get(self.name)?.singleton_lease)
            == Some(lease);
        let is_free = has_stopped && !self.reports.is_duplicated(self.now, lease.node);
        (is_free || is_given_up).then_some(LeaseChange::Free(lease.id))
    }

    /// Whether `node` holds the lease and must give it up. Its maintenance waits for the handover,
    /// so that the workers keep running during its reboot.
    pub(crate) fn must_hand_over_lease(self, node: NodeId) -> bool {
        self.group
            .settings
            .singleton_lease
            .is_some_and(|lease| lease.node == node && (lease.is_recalled || self.must_move(node)))
    }

    /// Returns where the singleton workers are; `None` if the group has none.
    pub fn singleton_placement(self) -> Option<Placement> {
        self.cluster.needs_singleton_lease(self.group).then(|| {
            match self.group.settings.singleton_lease {
                Some(lease)
                    if self.reports.fresh_report(self.now, self.cluster, lease.node).is_none() =>
                {
                    Placement::Stranded
                }
                Some(lease) if self.must_hand_over_lease(lease.node) => Placement::Moving,
                Some(lease) if self.is_broken(lease.node) => Placement::Nowhere,
                Some(_) => Placement::Placed,
                None if self.next_holder().is_some() => Placement::Moving,
                None => Placement::Nowhere,
            }
        })
    }

    fn must_move(self, node: NodeId) -> bool {
        !self.cluster.needs_singleton_lease(self.group)
            || !self.group.members.contains_key(&node)
            || ((!self.may_stay(node) || self.is_broken(node)) && self.next_holder().is_some())
    }

    /// Whether the service on `node` is down, so that its workers cannot start. While a rollout is
    /// updating the server, the rollout deals with that instead.
    fn is_broken(self, node: NodeId) -> bool {
        self.group.stable.is_some()
            && self.cluster.permit_in(self.name, node).is_none()
            && matches!(
                self.condition(node),
                Some(
                    ServiceCondition::Dead { .. }
                        | ServiceCondition::SwitchedOff { .. }
                        | ServiceCondition::Unready { .. }
                )
            )
    }

    fn may_stay(self, node: NodeId) -> bool {
        let Self { cluster, group, .. } = self;
        let running = group.members.get(&node).and_then(|member| member.running);
        (group.counts(node) || group.stable.is_none())
            && !group.settings.edits.leaving.contains(&node)
            && cluster.maintenance_of(node).is_none_or(|maintenance| maintenance.is_upgrade())
            && (group.active_rollout().is_some()
                || running.is_none_or(|release| cluster.has_once_worker(release)))
    }

    /// Returns a server that can take the lease. On a first deployment it need not be available,
    /// because no service is available before its workers have run.
    fn next_holder(self) -> Option<NodeId> {
        let is_ready =
            |condition: &ServiceCondition| condition.is_available() || self.group.stable.is_none();
        self.group.members.keys().copied().find(|node| {
            self.may_stay(*node)
                && self.condition(*node).is_some_and(is_ready)
                && self.reports.can_take_work(self.now, *node)
        })
    }
}
