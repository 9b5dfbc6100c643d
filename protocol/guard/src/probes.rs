//! Evidence from the probes of a group: whether a failure is shared, and whether the failing
//! servers keep their users.
//!
//! They keep them in a shared failure, in which most servers fail at once (rule Shared failure of
//! `docs/safety.md`). They also do if no other server has traffic (rule Last server).

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use baton_base::collect::CollectTree as _;
use baton_base::id::NodeId;
use baton_base::mutant::{self, Mutant};
use baton_base::time::Instant;

/// Time after a shared failure in which services may still fail because of it.
const AFTERMATH_DURATION: Duration = Duration::from_secs(10);

/// What a reachable server reports of its probe.
#[derive(Clone, Copy, Debug)]
pub struct Probe {
    pub node: NodeId,
    pub passes: bool,
    pub failure: Option<FailureExtent>,
    /// Whether the server is being updated, and nothing has failed so far.
    pub is_restarting: bool,
    /// Whether it runs the release that the group comes from, or rolls back to.
    pub is_on_baseline: bool,
}

/// How badly a service fails its probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailureExtent {
    /// The process was ready and still accepts connections, so it may serve some pages.
    Partly,
    /// The process has never got ready, refuses connections, or is gone.
    Wholly,
}

/// Failed probes of one group.
#[derive(Clone, Debug, Default)]
pub struct Outage {
    /// Servers that fail their probe, and since when.
    pub failing_since: BTreeMap<NodeId, Instant>,
    /// Failing servers that may still serve some pages.
    pub partly_failing: BTreeSet<NodeId>,
    /// Whether the failure is shared, so that the servers in `partly_failing` stay in the
    /// balancers.
    pub is_shared: bool,
    /// Last time at which a failure was shared.
    pub shared_at: Option<Instant>,
    /// Whether no other server has traffic, which also keeps the servers in `partly_failing` in the
    /// balancers.
    pub is_last_resort: bool,
}

impl Outage {
    /// Updates the state from the probes of a group of `server_count`. `is_complete` means that all
    /// servers have had time to report.
    pub fn observe(
        &mut self,
        now: Instant,
        probes: &[Probe],
        server_count: usize,
        is_complete: bool,
    ) {
        let count = |holds: fn(&&Probe) -> bool| probes.iter().filter(holds).count();
        let failing = probes.iter().filter(|it| it.failure.is_some());
        let since = |node| self.failing_since.get(&node).copied().unwrap_or(now);
        self.failing_since = failing.clone().map(|it| (it.node, since(it.node))).collect_map();
        let partly_failing = failing.filter(|it| it.failure == Some(FailureExtent::Partly));
        self.partly_failing = partly_failing.map(|it| it.node).collect_set();
        self.is_shared = if self.is_shared {
            // The failure stays shared until half of the servers are ready. Otherwise the first
            // server that recovers would get all traffic.
            !is_complete
                || (!self.partly_failing.is_empty() && 2 * count(|it| it.passes) < probes.len())
        } else {
            // A restarting server has no probe that could fail. If all the others fail, the failure
            // is shared all the same, so that the release of the restarting server is not blamed.
            let (failing, restarting) = (self.failing_since.len(), count(|it| it.is_restarting));
            let are_all_others_failing = restarting > 0
                && failing + restarting == server_count
                && !mutant::active(Mutant::MovingServerCounted);
            // Then the other release causes the failures.
            let is_baseline_healthy = count(|it| it.is_on_baseline && it.passes)
                > count(|it| it.is_on_baseline && it.failure.is_some())
                && !mutant::active(Mutant::ReleaseFailureShared);
            !self.partly_failing.is_empty()
                && (are_all_others_failing || (failing >= 2 && 2 * failing > server_count))
                && !is_baseline_healthy
        };
        if self.is_shared {
            self.shared_at = Some(now);
        }
    }

    /// Returns whether a failure is shared, or was a moment ago.
    pub fn is_recent(&self, now: Instant) -> bool {
        self.shared_at.is_some_and(|at| now.since(at) < AFTERMATH_DURATION)
    }

    /// Returns whether a server stays in the balancers although it fails its probe.
    pub fn keeps_in_balancer(&self, node: NodeId) -> bool {
        self.keeps_failing_servers() && self.partly_failing.contains(&node)
    }

    /// Returns whether the servers that fail their probe and take connections stay in the
    /// balancers.
    pub fn keeps_failing_servers(&self) -> bool {
        self.is_shared || self.is_last_resort
    }
}
