//! The leader's view of a group's load balancers: which servers get users from them. A watcher is a
//! node that reads a balancer and reports its server list.
//!
//! If a group has watchers, a missing report proves nothing: a server counts as in use only if
//! fresh reports show that every balancer sends to it. Groups without watchers are judged without
//! this check. `unreadable` has the exception for rollbacks.

mod blockers;
mod unreadable;
mod weights;

use std::collections::{BTreeMap, BTreeSet};

use super::external::IpNetwork;
use super::ports::Ports;
use super::reading::{
    BackendServer, BalancerReading, BalancerStatus, InstanceTraffic, ServerCounters, TrafficUpdate,
};
use baton_base::id::{GroupName, NodeId, NodeName, Round};
use baton_base::mutant::{self, Mutant};
use baton_base::slot::{ServerName, Slot};
use baton_base::time::Instant;

/// What the log and the health reports say about the nodes of one group.
pub trait GroupNodes<'a>: Copy {
    /// Returns `None` if the node is no member of the mesh.
    fn member_name(self, node: NodeId) -> Option<&'a NodeName>;
    fn node_name(self, node: NodeId) -> String;
    fn ports(self, node: NodeId) -> Ports;
    /// Returns the slot in which the node serves, by its last report.
    fn active_slot(self, node: NodeId) -> Slot;
    fn is_unreachable(self, node: NodeId) -> bool;
    /// Returns the watchers whose balancers serve the whole group.
    fn shared_watchers(self) -> impl Iterator<Item = NodeId>;
    /// Returns the watchers whose balancers have to send to the node.
    fn watchers_of(self, node: NodeId) -> impl Iterator<Item = NodeId> + Clone;
    /// Returns the reading in the watcher's last report, however old.
    fn last_reading(self, watcher: NodeId) -> Option<&'a BalancerReading>;
    fn fresh_reading(self, watcher: NodeId) -> Option<&'a BalancerReading>;
    /// Returns when the watcher last read its balancer, or else when this leader learned of it.
    fn last_read_at(self, watcher: NodeId) -> Option<Instant>;
}

#[derive(Clone, Copy, Debug)]
pub struct GroupTraffic<'a, N> {
    pub now: Instant,
    pub round: Round,
    pub name: &'a GroupName,
    pub nodes: N,
    pub watchers: &'a BTreeSet<NodeId>,
    pub behind: &'a BTreeSet<IpNetwork>,
    /// Ports that the slots have given up.
    pub former_ports: &'a BTreeSet<u16>,
    /// Whether the daemons beside the balancers add the second port by themselves.
    pub adds_second_port: bool,
    pub is_rolling_back: bool,
}

type Backend = BTreeMap<ServerName, BackendServer>;

impl<'a, N: GroupNodes<'a>> GroupTraffic<'a, N> {
    /// Returns the traffic to `node` according to fresh reports; `None` if no node watches the
    /// balancers or `node` is not a member.
    pub fn to(self, node: NodeId) -> Option<TrafficUpdate> {
        self.without(node, &BTreeSet::new())
    }

    /// Like [`Self::to`], but ignores the balancers of the watchers in `excluded`.
    fn without(self, node: NodeId, excluded: &BTreeSet<NodeId>) -> Option<TrafficUpdate> {
        let watchers = self.nodes.watchers_of(node).filter(|it| !excluded.contains(it));
        watchers.clone().next()?;
        let readings = watchers.map(|watcher| self.nodes.fresh_reading(watcher));
        let counters_for = |slot| {
            let (server, mut counters) = (self.entry_name(node, slot)?, ServerCounters::default());
            readings
                .clone()
                .for_each(|reading| counters.add(reading.map(|it| &it.status), &server));
            Some(counters)
        };
        let first_slot = counters_for(Slot::First)?;
        let second_slot = match self.nodes.ports(node).has_second_port() {
            true => counters_for(Slot::Second)?,
            false => first_slot,
        };
        Some(TrafficUpdate {
            traffic: [first_slot.traffic(), second_slot.traffic()],
            round: readings.map(|reading| reading.map_or(Round::default(), |it| it.round)).min()?,
            agent_check: first_slot.agent_check().max(second_slot.agent_check()),
        })
    }

    /// Whether every balancer that counts sends to the active instance of `node`.
    pub fn reaches(self, node: NodeId) -> bool {
        self.effective(node).is_none_or(|update| self.is_everywhere(node, update))
            || mutant::active(Mutant::UnseenByBalancer)
    }

    fn is_everywhere(self, node: NodeId, update: TrafficUpdate) -> bool {
        update.for_slot(self.nodes.active_slot(node)) == InstanceTraffic::Everywhere
    }

    /// Whether every balancer is seen to send nothing to `node`. The local nginx of an unreachable
    /// server counts as down with it.
    pub fn is_cut_off(self, node: NodeId) -> bool {
        self.to(node).is_some_and(TrafficUpdate::is_cut_off)
            || !self.behind.is_empty() && self.nodes.is_unreachable(node)
    }

    /// Whether an admin has set `node` to maintenance in a balancer. No release changes that.
    pub fn is_disabled(self, node: NodeId) -> bool {
        let Some(entry) = self.active_entry_name(node) else { return false };
        self.backends_for(node)
            .any(|(_, servers)| servers.get(&entry).is_some_and(BackendServer::is_disabled))
    }

    /// Whether a balancer runs its own HTTP check, so that baton cannot keep a failing server in
    /// it.
    pub fn has_http_check(self) -> bool {
        self.backends().any(|(_, servers)| servers.values().any(|it| it.has_http_check))
    }

    /// Returns a balancer whose own check fails on a slot of `node`, by the name of its watcher.
    pub fn failed_check(
        self,
        node: NodeId,
        slot: Slot,
    ) -> Option<(&'a NodeName, &'a BackendServer)> {
        let entry = self.entry_name(node, slot)?;
        self.backends_for(node).find_map(|(watcher, servers)| {
            Some((watcher, servers.get(&entry).filter(|it| it.fails_check && !it.is_disabled())?))
        })
    }

    /// Returns a slot of `node` as the balancer of `watcher` has it.
    pub fn entry(self, watcher: NodeId, node: NodeId, slot: Slot) -> Option<&'a BackendServer> {
        self.backend(watcher)?.1.get(&self.entry_name(node, slot)?)
    }

    /// Returns the name under which the balancers reach a slot of `node`.
    fn entry_name(self, node: NodeId, slot: Slot) -> Option<ServerName> {
        let slot = if self.nodes.ports(node).has_second_port() { slot } else { Slot::First };
        Some(slot.with_name(self.nodes.member_name(node)?))
    }

    fn active_entry_name(self, node: NodeId) -> Option<ServerName> {
        self.entry_name(node, self.nodes.active_slot(node))
    }

    /// Returns the servers of each freshly read balancer, with the name of its watcher.
    fn backends(self) -> impl Iterator<Item = (&'a NodeName, &'a Backend)> {
        self.watchers.iter().filter_map(move |watcher| self.backend(*watcher))
    }

    /// Like [`Self::backends`], for the balancers that have to send to `node`.
    fn backends_for(self, node: NodeId) -> impl Iterator<Item = (&'a NodeName, &'a Backend)> {
        self.nodes.watchers_of(node).filter_map(move |watcher| self.backend(watcher))
    }

    fn backend(self, watcher: NodeId) -> Option<(&'a NodeName, &'a Backend)> {
        let BalancerStatus::Seen(servers) = &self.nodes.fresh_reading(watcher)?.status else {
            return None;
        };
        Some((self.nodes.member_name(watcher)?, servers))
    }
}
