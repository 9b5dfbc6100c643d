//! Headers that were requested from neighbors and have not arrived yet.

use core::time::Duration;
use std::collections::BTreeMap;

use baton_base::id::{NodeId, ReleaseId};
use baton_base::time::Instant;

/// Maximum number of open header requests. Remaining headers are requested when later lists of ids
/// arrive.
pub(super) const REQUESTS_MAX: usize = 256;

/// Maximum number of open requests to one neighbor, so that a neighbor that announces made-up
/// releases cannot block requests to others.
const REQUESTS_PER_NEIGHBOR_MAX: usize = 192;

/// Time that a neighbor has to send a header before another one is asked: more than a round trip
/// around the world.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);

/// Maximum number of neighbors that are tried for one header. After that, only a new list of ids
/// starts another attempt.
const TRIES_MAX: u32 = 10;

#[derive(Clone, Copy, Debug)]
pub(super) struct HeaderRequest {
    pub(super) peer: NodeId,
    pub(super) sent_at: Instant,
    /// Number of neighbors asked so far, this one included.
    pub(super) tries: u32,
}

#[derive(Debug, Default)]
pub(super) struct HeaderRequests {
    open: BTreeMap<ReleaseId, HeaderRequest>,
    next_deadline: Option<Instant>,
}

impl HeaderRequests {
    pub(super) fn contains(&self, release: ReleaseId) -> bool {
        self.open.contains_key(&release)
    }

    /// Returns how many more headers may be requested from `peer`.
    pub(super) fn room_for(&self, peer: NodeId) -> usize {
        let open_to_peer = self.open.values().filter(|request| request.peer == peer).count();
        let room = REQUESTS_MAX.saturating_sub(self.open.len());
        room.min(REQUESTS_PER_NEIGHBOR_MAX.saturating_sub(open_to_peer))
    }

    pub(super) fn insert(&mut self, release: ReleaseId, request: HeaderRequest) {
        let deadline = request.sent_at.after(REQUEST_TIMEOUT);
        self.next_deadline = Some(self.next_deadline.map_or(deadline, |at| at.min(deadline)));
        self.open.insert(release, request);
    }

    /// Ends a request. Returns false if there was none.
    pub(super) fn remove(&mut self, release: ReleaseId) -> bool {
        self.open.remove(&release).is_some()
    }

    /// Marks all requests to a disconnected neighbor as overdue.
    pub(super) fn expire_for(&mut self, peer: NodeId) {
        for request in self.open.values_mut().filter(|request| request.peer == peer) {
            request.sent_at = Instant::ZERO;
            self.next_deadline = Some(Instant::ZERO);
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.next_deadline
    }

    /// Removes overdue requests, and returns the ones to retry with another neighbor.
    pub(super) fn take_overdue(&mut self, now: Instant) -> Vec<(ReleaseId, HeaderRequest)> {
        if self.next_deadline.is_none_or(|at| now < at) {
            return Vec::new();
        }
        let is_overdue = |request: &HeaderRequest| now.since(request.sent_at) >= REQUEST_TIMEOUT;
        let overdue_requests = self.open.iter().filter(|(_, request)| is_overdue(request));
        let overdue_requests: Vec<_> =
            overdue_requests.map(|(release, request)| (*release, *request)).collect();
        self.open.retain(|_, request| !is_overdue(request));
        self.next_deadline =
            self.open.values().map(|request| request.sent_at.after(REQUEST_TIMEOUT)).min();
        overdue_requests.into_iter().filter(|(_, request)| request.tries < TRIES_MAX).collect()
    }
}
