//! Balancers whose state the leader cannot read (rule Dead balancer of `docs/safety.md`).
//!
//! An unreadable balancer may still send traffic, so a forward rollout waits for it. A rollback
//! ignores it after a timeout, because users may be getting errors in the meantime.

use crate::balancer::external::IpNetwork;
use core::time::Duration;
use std::collections::BTreeSet;

use super::{GroupNodes, GroupTraffic};
use crate::balancer::reading::{BalancerStatus, InstanceTraffic, TrafficUpdate};
use baton_base::collect::CollectTree as _;
use baton_base::id::NodeId;
use baton_base::mutant::{self, Mutant};
use baton_problem::fix::{Explanation, Fix, explain};

/// How long a balancer must be unreadable before a rollback ignores it. A restart of its node takes
/// less.
const UNREADABLE_TIMEOUT: Duration = Duration::from_secs(10);

impl<'a, N: GroupNodes<'a>> GroupTraffic<'a, N> {
    /// Returns the watchers of shared balancers that have reported no fresh server list.
    pub fn unreadable_watchers(self) -> BTreeSet<NodeId> {
        self.nodes.shared_watchers().filter(|it| self.backend(*it).is_none()).collect_set()
    }

    /// Returns the unreadable watchers that report no fault, and had a reading a moment ago.
    pub fn late_watchers(self) -> impl Iterator<Item = NodeId> {
        self.unreadable_watchers().into_iter().filter(move |watcher| {
            let status = self.nodes.last_reading(*watcher).map(|it| &it.status);
            !matches!(status, Some(BalancerStatus::Unreadable { .. }))
                && self.was_read_recently(*watcher) == Some(true)
        })
    }

    /// Whether a balancer may still list a former port, and its server list will probably arrive
    /// soon, as after an election.
    pub fn awaits_ports(self) -> bool {
        !self.former_ports.is_empty()
            && self.unreadable_watchers().iter().any(|it| self.was_read_recently(*it) == Some(true))
    }

    fn was_read_recently(self, watcher: NodeId) -> Option<bool> {
        Some(self.now.since(self.nodes.last_read_at(watcher)?) < UNREADABLE_TIMEOUT)
    }

    /// Describes why the local nginx of a reachable server cannot be read. That makes this server
    /// unavailable, but blocks no other server.
    pub(super) fn local_nginx_problem(self, node: NodeId) -> Option<Explanation> {
        if self.behind.is_empty() || self.backend(node).is_some() || self.nodes.is_unreachable(node)
        {
            return None;
        }
        if self.watchers.contains(&node) {
            return Some(self.describe_unreadable(node));
        }
        let problem = format!("{} has no nginx for {} yet", self.nodes.node_name(node), self.name);
        let fix = Fix::create_group(self.name).option("--behind", IpNetwork::join(self.behind));
        Some(explain(problem).suggest(". To set it up: ", fix))
    }

    /// Returns the watchers whose unreadable balancers the current rollback ignores.
    pub fn ignored_watchers(self) -> BTreeSet<NodeId> {
        let is_exempt = (self.is_rolling_back || mutant::active(Mutant::SilentBalancerPassed))
            && !mutant::active(Mutant::RollbackWaitsForBalancer);
        if !is_exempt {
            return BTreeSet::new();
        }
        let mut watchers = self.unreadable_watchers();
        watchers.extend(self.watchers.iter().filter(|it| self.local_nginx_problem(**it).is_some()));
        watchers.retain(|it| self.was_read_recently(*it) == Some(false));
        watchers
    }

    /// Returns the traffic to `node` from the balancers that are not ignored; `None` if there are
    /// none.
    pub fn effective(self, node: NodeId) -> Option<TrafficUpdate> {
        self.without(node, &self.ignored_watchers())
    }

    /// Returns the update to send to `node`. An ignored balancer may still send traffic, so the
    /// update confirms no drain, and each drain waits for its fixed time.
    pub fn update_for(self, node: NodeId) -> Option<TrafficUpdate> {
        let ignored_watchers = self.ignored_watchers();
        let update = self.without(node, &ignored_watchers);
        if !self.nodes.watchers_of(node).any(|it| ignored_watchers.contains(&it)) {
            return update;
        }
        let nowhere_to_unknown = |traffic| match traffic {
            InstanceTraffic::Nowhere { .. } => InstanceTraffic::Unknown,
            _ => traffic,
        };
        Some(match update {
            Some(it) => TrafficUpdate { traffic: it.traffic.map(nowhere_to_unknown), ..it },
            None => TrafficUpdate {
                traffic: [InstanceTraffic::Unread(()); 2],
                round: self.round,
                agent_check: Default::default(),
            },
        })
    }

    /// Whether each readable balancer sends to `node`. This is only for display: a permit needs
    /// stronger proof.
    pub fn seems_to_reach(self, node: NodeId) -> bool {
        let update = self.without(node, &self.unreadable_watchers());
        update.is_some_and(|update| self.is_everywhere(node, update))
    }

    /// Whether `node` has balancers, and none of them can be read.
    pub fn is_unknown(self, node: NodeId) -> bool {
        let mut watchers = self.nodes.watchers_of(node).peekable();
        watchers.peek().is_some() && watchers.all(|watcher| self.backend(watcher).is_none())
    }

    /// Describes the first problem in reading the balancers.
    pub fn read_problem(self) -> Option<Explanation> {
        Some(self.describe_unreadable(*self.unreadable_watchers().first()?))
    }

    /// Like [`Self::read_problem`], but only for the balancers that block the current rollout.
    pub fn blocking_balancer(self) -> Option<Explanation> {
        let watchers = &self.unreadable_watchers() - &self.ignored_watchers();
        Some(self.describe_unreadable(*watchers.first()?))
    }

    /// Describes why the leader has no server list from `watcher`, with the fix.
    pub fn describe_unreadable(self, watcher: NodeId) -> Explanation {
        let (server, name) = (self.nodes.node_name(watcher), self.name);
        if self.nodes.is_unreachable(watcher) {
            let reason = explain(format!(
                "{server}, which watches the balancer of {name}, is silent: bring it back, or "
            ));
            return reason.suggest("if its balancer is off, too: ", Fix::server_off(server));
        }
        let cause = match self.nodes.fresh_reading(watcher).map(|reading| &reading.status) {
            Some(BalancerStatus::Unreadable { reason }) => reason,
            _ => "it has no recent reading",
        };
        explain(format!("{server} cannot read its balancer for {name}: {cause}"))
    }
}
