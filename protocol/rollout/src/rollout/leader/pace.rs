//! Measures the pace of a rollout, to show an estimate of the remaining time. No decision depends
//! on it.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use baton_base::id::PermitId;
use baton_base::time::Instant;

/// Times for which the permits of a rollout stay open. A permit is open while one server is being
/// updated.
#[derive(Debug, Default)]
pub(super) struct Pace {
    open_since: BTreeMap<PermitId, Instant>,
    /// Moving average of how long a permit stays open.
    permit_duration: Option<Duration>,
}

impl Pace {
    /// Notes which permits are open now.
    pub(super) fn update(&mut self, now: Instant, open_permits: &BTreeSet<PermitId>) {
        let average_duration = &mut self.permit_duration;
        self.open_since.retain(|permit, since| {
            if !open_permits.contains(permit) {
                let duration = now.since(*since);
                *average_duration =
                    Some(average_duration.map_or(duration, |previous_average| {
                        (previous_average * 3 + duration) / 4
                    }));
            }
            open_permits.contains(permit)
        });
        for permit in open_permits {
            self.open_since.entry(*permit).or_insert(now);
        }
    }

    /// Estimates how long it takes to update `server_count` servers, `limit` at a time; `None`
    /// until the first server is done.
    pub(super) fn estimate(
        &self,
        now: Instant,
        server_count: usize,
        limit: u32,
    ) -> Option<Duration> {
        let (average_duration, limit) = (self.permit_duration?, limit.max(1));
        let batches = u32::try_from(server_count).ok()?.div_ceil(limit);
        // A server that has taken twice the usual time makes any estimate meaningless.
        if self.open_since.values().any(|since| now.since(*since) > average_duration * 2) {
            return None;
        }
        let elapsed_in_batch =
            self.open_since.values().map(|since| now.since(*since).min(average_duration)).min();
        Some(
            average_duration
                .saturating_mul(batches)
                .saturating_sub(elapsed_in_batch.unwrap_or_default()),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_server_shows_how_long_the_others_take() {
        let at = |seconds| Instant::ZERO.after(Duration::from_secs(seconds));
        let permit = |ordinal| [PermitId { ordinal, ..PermitId::default() }].into();
        let mut pace = Pace::default();
        pace.update(at(0), &permit(0));
        assert_eq!(pace.estimate(at(5), 6, 2), None);
        pace.update(at(10), &permit(1));
        assert_eq!(pace.estimate(at(14), 5, 2), Some(Duration::from_secs(26)));
        assert_eq!(pace.estimate(at(25), 5, 2), Some(Duration::from_secs(20)));
        assert_eq!(pace.estimate(at(99), 5, 2), None);
    }
}
