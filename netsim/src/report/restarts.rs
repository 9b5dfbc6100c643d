//! Duration of restarts: each permit from its grant to its close, as the log has them.

use core::time::Duration;
use std::collections::BTreeMap;

use baton_base::id::PermitId;
use baton_base::time::Instant;
use baton_rollout::cluster::ClusterState;

/// Times of a closed permit, in virtual time from the start of the run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestartTimes {
    /// Time of the grant.
    pub granted: Duration,
    /// Number of times that the holder asked another node to let it begin.
    pub begin_requests: u32,
    /// Time of the first `Begin`, if any.
    pub begun: Option<Duration>,
    /// Time of the close.
    pub closed: Duration,
}

impl RestartTimes {
    /// Returns the time from grant to close.
    pub fn duration(&self) -> Duration {
        self.closed - self.granted
    }
}

#[derive(Debug, Default)]
pub(crate) struct RestartTracker {
    open: BTreeMap<PermitId, RestartTimes>,
    closed: Vec<RestartTimes>,
    granted: u64,
}

impl RestartTracker {
    /// Records the permits in a new state of the log.
    pub(crate) fn follow(&mut self, now: Instant, cluster: &ClusterState) {
        let now = now.since(Instant::ZERO);
        let over = |id: &PermitId| !cluster.permits().contains_key(id);
        let closed: Vec<_> = self.open.keys().copied().filter(over).collect();
        for id in closed {
            self.closed.extend(self.open.remove(&id).map(|it| RestartTimes { closed: now, ..it }));
        }
        for permit in cluster.permits().values() {
            let restart = self.open.entry(permit.id).or_insert_with(|| {
                self.granted += 1;
                RestartTimes { granted: now, begin_requests: 0, begun: None, closed: now }
            });
            restart.begun = restart.begun.or(permit.has_begun().then_some(now));
        }
    }

    pub(crate) fn record_begin_request(&mut self, permit: PermitId) {
        if let Some(restart) = self.open.get_mut(&permit) {
            restart.begin_requests = restart.begin_requests.saturating_add(1);
        }
    }

    pub(crate) fn granted(&self) -> u64 {
        self.granted
    }

    /// Returns the closed permits, in the order in which they closed.
    pub(crate) fn into_closed(self) -> Vec<RestartTimes> {
        self.closed
    }
}
