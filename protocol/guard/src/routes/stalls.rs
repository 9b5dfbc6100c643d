//! Counts stalled requests, which have been waiting for a response for seconds.
//!
//! nginx logs a request only when it ends, and the last old server must not be updated before then.

use std::collections::BTreeMap;

use crate::Deployment;
use crate::requests::history::{CounterId, HISTORY_SECONDS, Second};

/// Seconds for which a sample stays valid.
const SAMPLE_TTL: u64 = 3;

#[derive(Debug, Default)]
pub struct StalledRequests {
    latest_samples: BTreeMap<CounterId, (Second, Option<Deployment>, u32)>,
    /// Stalled requests in the whole group, per second.
    totals: BTreeMap<Second, u32>,
}

impl StalledRequests {
    pub fn record_sample(
        &mut self,
        now: Second,
        id: CounterId,
        deployment: Option<Deployment>,
        count: u32,
    ) {
        self.latest_samples.insert(id, (now, deployment, count));
        if !self.totals.contains_key(&now) {
            self.latest_samples.retain(|_, (at, ..)| *at + SAMPLE_TTL >= now);
            self.totals = self.totals.split_off(&now.saturating_sub(HISTORY_SECONDS));
            self.totals.insert(now, self.sum(|_| true));
        }
    }

    fn sum(&self, is_chosen: impl Fn(Option<Deployment>) -> bool) -> u32 {
        self.latest_samples
            .values()
            .filter(|(_, deployment, _)| is_chosen(*deployment))
            .map(|(.., count)| *count)
            .fold(0, u32::saturating_add)
    }

    /// Returns the number of requests that wait for `deployment`, if it is far higher than the
    /// group's total before the second `from`, and otherwise 0. The total is the baseline because
    /// long polls only move from one deployment to the other.
    ///
    /// Returns `None` if no balancer reports stalled requests.
    pub fn unusual_count(&self, deployment: Deployment, from: Second) -> Option<u32> {
        let mut earlier_totals = Vec::from_iter(
            self.totals.range(..=from.max(*self.totals.keys().next()?)).map(|(_, count)| *count),
        );
        // The median ignores an earlier deployment that hung.
        earlier_totals.sort_unstable();
        let usual_total = earlier_totals
            .get(earlier_totals.len() / 2)
            .max(self.totals.get(&from))
            .copied()
            .unwrap_or_default();
        let (deployment_count, others_count) = (
            self.sum(|sample_deployment| sample_deployment == Some(deployment)),
            self.sum(|sample_deployment| sample_deployment != Some(deployment)),
        );
        Some(
            if deployment_count.saturating_sub(1)
                > usual_total.max(others_count / 2).saturating_mul(2)
            {
                deployment_count
            } else {
                0
            },
        )
    }
}
