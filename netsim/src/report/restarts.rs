//! Duration of restarts, as the log has them. A server restarts under a permit from the leader, so
//! a restart lasts from the grant of its permit until the permit closes.

use core::time::Duration;
use std::collections::BTreeMap;

use baton_base::id::PermitId;
use baton_base::time::Instant;
use baton_rollout::state::ClusterState;

/// Times of a closed permit, in virtual time from the start of the run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestartTimes {
    /// Time of the grant.
    pub granted_at: Duration,
    /// Number of times that the permit's holder sent a request to begin to another node.
    pub begin_requests: u32,
    /// Time of the first `Begin`, if any.
    pub begun_at: Option<Duration>,
    /// Time of the close.
    pub closed_at: Duration,
}

impl RestartTimes {
    /// Returns the time from grant to close.
    pub fn duration(&self) -> Duration {
        self.closed_at - self.granted_at
    }
}

#[derive(Debug, Default)]
pub(crate) struct RestartTracker {
    open_permits: BTreeMap<PermitId, RestartTimes>,
    closed_permits: Vec<RestartTimes>,
    granted_count: u64,
}

impl RestartTracker {
    /// Records the permits in a new state of the log.
    pub(crate) fn record_state(&mut self, now: Instant, cluster: &ClusterState) {
        let now = now.since(Instant::ZERO);
        let is_closed = |id: &PermitId| !cluster.permits().contains_key(id);
        let closed_ids: Vec<_> = self.open_permits.keys().copied().filter(is_closed).collect();
        for id in closed_ids {
            self.closed_permits.extend(
                self.open_permits.remove(&id).map(|it| RestartTimes { closed_at: now, ..it }),
            );
        }
        for permit in cluster.permits().values() {
            let restart = self.open_permits.entry(permit.id).or_insert_with(|| {
                self.granted_count += 1;
                RestartTimes { granted_at: now, begin_requests: 0, begun_at: None, closed_at: now }
            });
            restart.begun_at = restart.begun_at.or(permit.has_begun().then_some(now));
        }
    }

    pub(crate) fn record_begin_request(&mut self, permit: PermitId) {
        if let Some(restart) = self.open_permits.get_mut(&permit) {
            restart.begin_requests = restart.begin_requests.saturating_add(1);
        }
    }

    pub(crate) fn granted_count(&self) -> u64 {
        self.granted_count
    }

    /// Returns the closed permits, in the order in which they closed.
    pub(crate) fn into_closed(self) -> Vec<RestartTimes> {
        self.closed_permits
    }
}
