//! Counts stalled requests, which have been waiting for a response for seconds.
//!
//! nginx logs a request only when it ends, and the last old server must not be updated before then.

use std::collections::BTreeMap;

use crate::coordinator::request_errors::history::{CounterId, HISTORY_SECONDS, Second};
use baton_base::id::ReleaseId;

/// Seconds for which a sample stays valid.
const SAMPLE_TTL: u64 = 3;

#[derive(Debug, Default)]
pub struct StalledRequests {
    current: BTreeMap<CounterId, (Second, Option<ReleaseId>, u32)>,
    /// Stalled requests in the whole group, per second.
    totals: BTreeMap<Second, u32>,
}

impl StalledRequests {
    pub(in crate::coordinator) fn record_sample(
        &mut self,
        now: Second,
        id: CounterId,
        release: Option<ReleaseId>,
        count: u32,
    ) {
        self.current.insert(id, (now, release, count));
        if !self.totals.contains_key(&now) {
            self.current.retain(|_, (at, ..)| *at + SAMPLE_TTL >= now);
            self.totals = self.totals.split_off(&now.saturating_sub(HISTORY_SECONDS));
            self.totals.insert(now, self.sum(|_| true));
        }
    }

    fn sum(&self, is_chosen: impl Fn(Option<ReleaseId>) -> bool) -> u32 {
        self.current
            .values()
            .filter(|(_, release, _)| is_chosen(*release))
            .map(|(.., count)| *count)
            .fold(0, u32::saturating_add)
    }

    /// Returns the number of requests that wait for `release`, if it is far higher than the group's
    /// total before the second `from`, and otherwise 0. The total is the baseline because long
    /// polls only move from one release to the other.
    ///
    /// Returns `None` if no balancer reports stalled requests.
    pub fn unusual_count(&self, release: ReleaseId, from: Second) -> Option<u32> {
        let mut earlier = Vec::from_iter(
            self.totals.range(..=from.max(*self.totals.keys().next()?)).map(|(_, count)| *count),
        );
        // The median ignores an earlier release that hung.
        earlier.sort_unstable();
        let usual =
            earlier.get(earlier.len() / 2).max(self.totals.get(&from)).copied().unwrap_or_default();
        let (own, others) =
            (self.sum(|own| own == Some(release)), self.sum(|own| own != Some(release)));
        Some(if own.saturating_sub(1) > usual.max(others / 2).saturating_mul(2) { own } else { 0 })
    }
}
