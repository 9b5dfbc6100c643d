//! Balancers that the leader cannot read (rule Dead balancer of `docs/safety.md`).
//!
//! Such a balancer may still send, so a forward rollout waits for it. A rollback does not, because its users may suffer meanwhile.

use core::time::Duration;
use std::collections::BTreeSet;

use super::evidence::Evidence;
use crate::agent::balancer::{BalancerStatus, Traffic, TrafficUpdate};
use crate::fleet::Fleet;
use crate::fleet::group::Group;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId};
use baton_base::level::Level;
use baton_base::mutant::{self, Mutant};
use baton_base::time::Instant;

/// Time without a reading after which a rollback goes on without a balancer. A restart of its node takes less.
const PASSED_OVER_AFTER: Duration = Duration::from_secs(10);

impl Evidence {
    /// Returns the watchers of shared balancers without a fresh reading.
    pub fn unread(
        &self,
        now: Instant,
        fleet: &Fleet,
        (name, group): (&GroupName, &Group),
    ) -> BTreeSet<NodeId> {
        group
            .shared_watchers()
            .filter(|it| self.reading(now, fleet, name, *it).is_none())
            .collect_set()
    }

    /// Whether a balancer may have a former port, and its reading is probably on its way, as after an election.
    pub(super) fn awaits_ports(&self, now: Instant, fleet: &Fleet, name: &GroupName) -> bool {
        let is_due =
            |node| self.last_read(node, name).is_some_and(|at| now.since(at) < PASSED_OVER_AFTER);
        fleet.groups().get(name).is_some_and(|group| {
            !group.settings.edits.former_ports.is_empty()
                && self.unread(now, fleet, (name, group)).into_iter().any(is_due)
        })
    }

    /// Says why the own nginx of a living server cannot be read. That makes this server unavailable, and holds up no other.
    pub fn own_nginx_unread(
        &self,
        now: Instant,
        fleet: &Fleet,
        name: &GroupName,
        node: NodeId,
    ) -> Option<String> {
        let group = fleet.groups().get(name)?;
        let behind = group.behind().filter(|_| self.reading(now, fleet, name, node).is_none())?;
        self.fresh(now, fleet, node)?;
        Some(match group.watchers.contains(&node) {
            true => self.why_unread(now, fleet, name, node),
            false => format!(
                "{} has no nginx for {name} yet. To set it up: baton group create {name} --behind {}",
                fleet.called(node),
                behind.in_words()
            ),
        })
    }

    /// Returns the watchers without which the rollout under way goes on.
    pub fn passed_over(&self, now: Instant, fleet: &Fleet, name: &GroupName) -> BTreeSet<NodeId> {
        let is_exempt = |group: &&Group| {
            fleet.level() >= Level::FIFTH
                && !group.watchers.is_empty()
                && (group.is_going_back() || mutant::active(Mutant::SilentBalancerPassed))
                && !mutant::active(Mutant::RollbackWaitsForBalancer)
        };
        let Some(group) = fleet.groups().get(name).filter(is_exempt) else {
            return BTreeSet::new();
        };
        let mut unread = self.unread(now, fleet, (name, group));
        unread.extend(
            group
                .watchers
                .iter()
                .filter(|it| self.own_nginx_unread(now, fleet, name, **it).is_some()),
        );
        unread.retain(|node| {
            self.last_read(*node, name).is_some_and(|at| now.since(at) >= PASSED_OVER_AFTER)
        });
        unread
    }

    /// Returns the traffic to `node` from the balancers that count now; `None` if there are none.
    pub(super) fn heeded_traffic(
        &self,
        now: Instant,
        fleet: &Fleet,
        name: &GroupName,
        node: NodeId,
    ) -> Option<TrafficUpdate> {
        self.traffic_without(now, fleet, (name, node), &self.passed_over(now, fleet, name))
    }

    /// Returns the traffic as `node` is to hear it. A balancer that is passed over may still send, so each drain takes its blind wait.
    pub(super) fn traffic_to_tell(
        &self,
        now: Instant,
        fleet: &Fleet,
        name: &GroupName,
        node: NodeId,
    ) -> Option<TrafficUpdate> {
        let passed_over = self.passed_over(now, fleet, name);
        let update = self.traffic_without(now, fleet, (name, node), &passed_over);
        if !fleet.groups().get(name)?.watchers_of(node).any(|it| passed_over.contains(&it)) {
            return update;
        }
        let doubt = |traffic| {
            if matches!(traffic, Traffic::Nowhere { .. }) { Traffic::Unknown } else { traffic }
        };
        let of_none = TrafficUpdate {
            traffic: [Traffic::Unread(()); 2],
            round: self.round(),
            agent: Default::default(),
        };
        Some(update.map_or(of_none, |it| TrafficUpdate { traffic: it.traffic.map(doubt), ..it }))
    }

    /// Whether users get to a ready service on `node` through each balancer that can be read. This is for people: a permit needs more.
    pub fn is_in_use(
        &self,
        now: Instant,
        fleet: &Fleet,
        (name, group): (&GroupName, &Group),
        node: NodeId,
    ) -> bool {
        let is_ready =
            || self.service(now, fleet, name, node).is_some_and(|it| it.condition.is_available());
        let through_others = || {
            self.traffic_without(now, fleet, (name, node), &self.unread(now, fleet, (name, group)))
        };
        self.is_available(now, fleet, name, node)
            || is_ready()
                && through_others()
                    .is_some_and(|it| it.to(self.active_slot(name, node)) == Traffic::Everywhere)
    }

    /// Describes the first problem in reading the balancers of `group`.
    pub fn blindness(
        &self,
        now: Instant,
        fleet: &Fleet,
        name: &GroupName,
        group: &Group,
    ) -> Option<String> {
        let node = *self.unread(now, fleet, (name, group)).first()?;
        Some(self.why_unread(now, fleet, name, node))
    }

    /// Like [`Self::blindness`], for the balancers that hold up the rollout under way.
    pub(super) fn blocking_balancer(
        &self,
        now: Instant,
        fleet: &Fleet,
        (name, group): (&GroupName, &Group),
    ) -> Option<String> {
        let blocking =
            &self.unread(now, fleet, (name, group)) - &self.passed_over(now, fleet, name);
        Some(self.why_unread(now, fleet, name, *blocking.first()?))
    }

    /// Says why the leader has no reading from `node`, and what helps.
    pub fn why_unread(
        &self,
        now: Instant,
        fleet: &Fleet,
        name: &GroupName,
        node: NodeId,
    ) -> String {
        let called = fleet.called(node);
        let Some(report) = self.fresh(now, fleet, node) else {
            let remedy = match fleet.level() >= Level::FIFTH {
                true => format!("if its balancer is off, too: baton server off {called}"),
                false => format!("take it out for good: baton server remove {called}"),
            };
            return format!(
                "{called}, which watches the balancer of {name}, is silent: bring it back, or {remedy}"
            );
        };
        let why = match report.balancers.get(name).map(|reading| &reading.status) {
            Some(BalancerStatus::Unreadable { reason }) => reason,
            _ => "it has no recent reading",
        };
        format!("{called} cannot read its balancer for {name}: {why}")
    }
}
