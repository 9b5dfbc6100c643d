//! Counts stalled requests, which have been waiting for a response for seconds.
//!
//! nginx logs a request only when it ends, and the last old server must not be updated before then.

use std::collections::BTreeMap;

use crate::requests::history::{CounterId, HISTORY_SECONDS, Second};
use baton_base::id::ReleaseId;

/// Seconds for which a sample stays valid.
const SAMPLE_TTL: u64 = 3;

#[derive(Debug, Default)]
pub struct StalledRequests {
    latest_samples: BTreeMap<CounterId, (Second, Option<ReleaseId>, u32)>,
    /// Stalled requests in the whole group, per second.
    totals: BTreeMap<Second, u32>,
}

impl StalledRequests {
    pub fn record_sample(
        &mut self,
        now: Second,
        id: CounterId,
        release: Option<ReleaseId>,
        count: u32,
    ) {
        self.latest_samples.insert(id, (now, release, count));
        if !self.totals.contains_key(&now) {
            self.latest_samples.retain(|_, (at, ..)| *at + SAMPLE_TTL >= now);
            self.totals = self.totals.split_off(&now.saturating_sub(HISTORY_SECONDS));
            self.totals.insert(now, self.sum(|_| true));
        }
    }

    fn sum(&self, is_chosen: impl Fn(Option<ReleaseId>) -> bool) -> u32 {
        self.latest_samples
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
        let mut earlier_totals = Vec::from_iter(
            self.totals.range(..=from.max(*self.totals.keys().next()?)).map(|(_, count)| *count),
        );
        // The median ignores an earlier release that hung.
        earlier_totals.sort_unstable();
        let usual_total = earlier_totals
            .get(earlier_totals.len() / 2)
            .max(self.totals.get(&from))
            .copied()
            .unwrap_or_default();
        let (release_count, others_count) = (
            self.sum(|sample_release| sample_release == Some(release)),
            self.sum(|sample_release| sample_release != Some(release)),
        );
        Some(
            if release_count.saturating_sub(1) > usual_total.max(others_count / 2).saturating_mul(2)
            {
                release_count
            } else {
                0
            },
        )
    }
}
