//! Headers that were requested from neighbors and have not arrived yet.

use core::time::Duration;
use std::collections::BTreeMap;

use baton_base::id::{NodeId, ReleaseId};
use baton_base::time::Instant;

/// Headers requested at the same time. The rest follows with the next lists.
pub(super) const ASKED_MAX: usize = 256;

/// Headers requested from one neighbor at the same time. One that names made-up releases thus cannot block requests to
/// others.
const ASKED_OF_ONE_MAX: usize = 192;

/// Time that a neighbor has to send a header before another one is asked: more than a round trip around the world.
const ANSWER_WITHIN: Duration = Duration::from_millis(500);

/// Neighbors that are asked for a header one after the other. After that, only a new list starts another attempt.
const TRIES_MAX: u32 = 10;

#[derive(Clone, Copy, Debug)]
pub(super) struct HeaderRequest {
    pub(super) whom: NodeId,
    pub(super) at: Instant,
    /// Number of neighbors asked so far, this one included.
    pub(super) tries: u32,
}

#[derive(Debug, Default)]
pub(super) struct HeaderRequests {
    open: BTreeMap<ReleaseId, HeaderRequest>,
    late_at: Option<Instant>,
}

impl HeaderRequests {
    pub(super) fn contains(&self, release: ReleaseId) -> bool {
        self.open.contains_key(&release)
    }

    /// Returns how many more headers may be requested from `whom`.
    pub(super) fn room_for(&self, whom: NodeId) -> usize {
        let of_this_one = self.open.values().filter(|question| question.whom == whom).count();
        let room = ASKED_MAX.saturating_sub(self.open.len());
        room.min(ASKED_OF_ONE_MAX.saturating_sub(of_this_one))
    }

    pub(super) fn insert(&mut self, release: ReleaseId, question: HeaderRequest) {
        let late_at = question.at.after(ANSWER_WITHIN);
        self.late_at = Some(self.late_at.map_or(late_at, |at| at.min(late_at)));
        self.open.insert(release, question);
    }

    /// Ends a request. Returns false if there was none.
    pub(super) fn remove(&mut self, release: ReleaseId) -> bool {
        self.open.remove(&release).is_some()
    }

    /// Marks the requests to `whom`, which is gone, as late.
    pub(super) fn lose(&mut self, whom: NodeId) {
        for question in self.open.values_mut().filter(|question| question.whom == whom) {
            question.at = Instant::ZERO;
            self.late_at = Some(Instant::ZERO);
        }
    }

    pub(super) fn late_at(&self) -> Option<Instant> {
        self.late_at
    }

    /// Removes late requests, and returns those that another neighbor should get.
    pub(super) fn take_late(&mut self, now: Instant) -> Vec<(ReleaseId, HeaderRequest)> {
        if self.late_at.is_none_or(|at| now < at) {
            return Vec::new();
        }
        let is_late = |question: &HeaderRequest| now.since(question.at) >= ANSWER_WITHIN;
        let late = self.open.iter().filter(|(_, question)| is_late(question));
        let late: Vec<_> = late.map(|(release, question)| (*release, *question)).collect();
        self.open.retain(|_, question| !is_late(question));
        self.late_at = self.open.values().map(|question| question.at.after(ANSWER_WITHIN)).min();
        late.into_iter().filter(|(_, question)| question.tries < TRIES_MAX).collect()
    }
}
