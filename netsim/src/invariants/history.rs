//! The checker's record of the recent past: when services, daemons and connections failed, and how
//! the cap (the number of servers that may be down at once) changed.

use core::time::Duration;
use std::collections::BTreeSet;

use baton_base::collect::CollectTree as _;
use baton_base::id::NodeId;
use baton_base::time::Instant;

use super::{InvariantChecker, cap};
use crate::engine::event::Host;
use crate::host::simulated_host::SimulatedHost;
use crate::run::mesh::group;

impl InvariantChecker {
    /// Records that the machine of `host` has slept for `duration`.
    pub(crate) fn record_sleep(
        &mut self,
        now: Instant,
        machine: &SimulatedHost,
        host: Host,
        duration: Duration,
    ) {
        for slot in machine.slots() {
            self.readiness
                .entry((host, slot))
                .or_default()
                .record_sleep(duration, machine.local_time(now));
        }
    }

    /// Records that the daemon of `host` is unreachable.
    pub(crate) fn record_unreachable(&mut self, now: Instant, host: Host) {
        if let Some(node) = self.node_by_host.get(&host) {
            self.unproven_since.entry(*node).or_insert(now);
        }
    }

    /// Updates which directions of the network are blocked.
    pub(crate) fn set_blocked_directions(&mut self, blocked: BTreeSet<(Host, Host)>) {
        let now = self.now;
        self.blocked_since.retain(|direction, _| blocked.contains(direction));
        for direction in blocked {
            self.blocked_since.entry(direction).or_insert(now);
        }
    }

    /// Records whether the service of `host` serves, and whether its node can be proven available.
    pub(super) fn record_availability(
        &mut self,
        now: Instant,
        hosts: &[SimulatedHost],
        host: Host,
    ) {
        let Some(machine) = hosts.get(host) else { return };
        for slot in machine.slots() {
            self.readiness
                .entry((host, slot))
                .or_default()
                .update(machine.local_time(now), machine.instance(slot));
        }
        self.record_instances(now, machine, host);
        let node = machine.config.node;
        self.node_by_host.insert(host, node);
        if machine.service.serves() {
            self.down_since.remove(&node);
            self.serving_since.entry(host).or_insert(now);
        } else {
            self.down_since.entry(node).or_insert(now);
            self.serving_since.remove(&host);
        }
        if machine.service.serves() && machine.daemon.is_some() && machine.suspended.is_none() {
            self.unproven_since.remove(&node);
        } else {
            self.unproven_since.entry(node).or_insert(now);
        }
    }

    /// Records the cap and the members that count, for later checks.
    pub(super) fn record_cap(&mut self, now: Instant) {
        let limit = cap::limit(&self.newest_state);
        if self.cap_history.last().is_none_or(|(_, last)| *last != limit) {
            self.cap_history.push((now, limit));
        }
        let group = self.newest_state.groups().get(&group());
        let counted_nodes = group.into_iter().flat_map(|it| it.counted_members()).collect_set();
        self.counted_since.retain(|node, _| counted_nodes.contains(node));
        for node in counted_nodes {
            self.counted_since.entry(node).or_insert(now);
        }
    }

    /// Returns whether `node` is a full member of the group now, and already was at `then`.
    pub(super) fn counted_at(&self, node: NodeId, then: Instant) -> bool {
        self.counted_since.get(&node).is_some_and(|since| *since < then)
    }

    /// Returns the highest cap within the last `window`.
    pub(super) fn highest_recent_limit(&self, now: Instant, window: Duration) -> u32 {
        let mut highest = 0;
        for (at, limit) in self.cap_history.iter().rev() {
            highest = highest.max(*limit);
            if now.since(*at) > window {
                break;
            }
        }
        highest
    }
}
