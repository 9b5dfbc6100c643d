//! Requests of one of HAProxy's servers that wait, and the times of its answers. HAProxy tells only the number of the requests that it
//! has sent, and a sliding mean of the times.

use std::time::Instant;

use baton_rollout::agent::request_counts::{Details, RequestCount};

use crate::backlog::Backlog;

/// Answers over which HAProxy's mean slides.
const WINDOW: u64 = 512;

/// Figures of a server beyond its count of answers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LatencySample {
    /// Requests that were sent, each counted once.
    pub(crate) sent: u64,
    /// Mean of the latest times until an answer began, in milliseconds.
    pub(crate) mean: u64,
}

/// Facts that follow from the readings of one server.
#[derive(Debug, Default)]
pub(crate) struct LatencyTracker {
    /// Count and mean at the last reading.
    last: Option<(RequestCount, u64)>,
    /// Milliseconds that the rounding of the mean has taken away too much.
    rounding_carry: u64,
    backlog: Backlog,
    times: RequestCount,
}

impl LatencyTracker {
    /// Takes a reading, and returns its count with all details. The answers since the last reading all get the same time.
    pub(crate) fn observe(
        &mut self,
        now: Instant,
        count: RequestCount,
        sample: LatencySample,
    ) -> RequestCount {
        match self
            .last
            .and_then(|(last, mean)| Some((last.total(), mean, count.checked_sub(last)?)))
        {
            Some((before, mean, new)) if new.total() > 0 => {
                // Beyond the window, each answer pushes a mean out of the sum.
                let pushed = count.total().saturating_sub(before.max(WINDOW));
                let sum = sample.mean * count.total().min(WINDOW)
                    + pushed.saturating_mul(sample.mean + mean) / 2;
                let earlier = mean * before.min(WINDOW) + self.rounding_carry;
                self.rounding_carry = earlier.saturating_sub(sum).min(WINDOW);
                self.times +=
                    Details::timed(new.served, sum.saturating_sub(earlier) / new.total()).into();
                self.last = Some((count, sample.mean));
            }
            Some(_) => {}
            // HAProxy has begun to count anew.
            None => *self = Self { last: Some((count, sample.mean)), ..Self::default() },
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
                sum = sum + time - if responses > WINDOW { sum.div_ceil(WINDOW) } else { 0 };
                let sample =
                    LatencySample { sent: responses, mean: sum.div_ceil(responses.min(WINDOW)) };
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
