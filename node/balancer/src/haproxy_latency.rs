//! Derives the response times and the hanging requests of one HAProxy server.
//!
//! HAProxy reports only the number of requests sent and a moving average of the response times. The
//! change of that average between two polls gives the times of the new responses.

use std::time::Instant;

use baton_guard::request_counts::{Details, RequestCount};

use crate::backlog::Backlog;

/// Number of responses in HAProxy's moving average.
const AVERAGE_WINDOW: u64 = 512;

/// Statistics of a server besides its response counts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LatencySample {
    /// Requests that were sent, each counted once.
    pub(crate) sent: u64,
    /// Moving average of the time until a response starts, in milliseconds.
    pub(crate) mean_ms: u64,
}

/// State that one server carries from poll to poll.
#[derive(Debug, Default)]
pub(crate) struct LatencyTracker {
    /// Count and mean at the last poll.
    last_poll: Option<(RequestCount, u64)>,
    /// Milliseconds that the rounded mean has lost. They are subtracted from the next responses.
    rounding_carry: u64,
    backlog: Backlog,
    /// Response times that were derived so far.
    times: RequestCount,
}

impl LatencyTracker {
    /// Records a poll, and returns `count` with response times and hanging requests added. All
    /// responses since the last poll get the same time.
    pub(crate) fn observe(
        &mut self,
        now: Instant,
        count: RequestCount,
        sample: LatencySample,
    ) -> RequestCount {
        match self
            .last_poll
            .and_then(|(last, mean)| Some((last.total(), mean, count.checked_sub(last)?)))
        {
            Some((previous_total, previous_mean, new_responses)) if new_responses.total() > 0 => {
                // Once the window is full, each response pushes one mean out of the sum.
                let evicted_count =
                    count.total().saturating_sub(previous_total.max(AVERAGE_WINDOW));
                let total_ms = sample.mean_ms * count.total().min(AVERAGE_WINDOW)
                    + evicted_count.saturating_mul(sample.mean_ms + previous_mean) / 2;
                let previous_total_ms =
                    previous_mean * previous_total.min(AVERAGE_WINDOW) + self.rounding_carry;
                self.rounding_carry =
                    previous_total_ms.saturating_sub(total_ms).min(AVERAGE_WINDOW);
                self.times += Details::timed(
                    new_responses.served,
                    total_ms.saturating_sub(previous_total_ms) / new_responses.total(),
                )
                .into();
                self.last_poll = Some((count, sample.mean_ms));
            }
            Some(_) => {}
            // HAProxy has reset its counters.
            None => *self = Self { last_poll: Some((count, sample.mean_ms)), ..Self::default() },
        }
        self.backlog.observe(now, sample.sent.saturating_sub(count.total()));
        count + Details { unanswered: self.backlog.growth, ..self.times.details }.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_responses_are_detected_although_the_mean_barely_moves() {
        for earlier in [100, 5_000] {
            let (mut pace, mut sum, mut counts) = (LatencyTracker::default(), 0_u64, Vec::new());
            for responses in 1..=earlier + 50 {
                let time = if responses > earlier { 3_000 } else { 60 };
                sum = sum + time
                    - if responses > AVERAGE_WINDOW { sum.div_ceil(AVERAGE_WINDOW) } else { 0 };
                let sample = LatencySample {
                    sent: responses,
                    mean_ms: sum.div_ceil(responses.min(AVERAGE_WINDOW)),
                };
                counts.push(pace.observe(Instant::now(), RequestCount::new(responses, 0), sample));
            }
            let (before, all) = (counts[earlier as usize - 1], counts[counts.len() - 1]);
            let new = all.checked_sub(before).unwrap();
            assert_eq!((before.details.slow, new.details.slow), (0, 50));
            assert!((50..70).contains(&before.typical_milliseconds().unwrap()));
            assert!((2_700..3_300).contains(&new.typical_milliseconds().unwrap()));
        }
    }
}
