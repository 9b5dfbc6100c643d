//! Estimates how many requests hang, from samples of the number of open requests.
//!
//! The *floor* is the lowest recent sample. Hanging requests raise the floor, while short bursts
//! and a steady number of long streams do not.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Time for which a request must be open to count.
const FLOOR_WINDOW: Duration = Duration::from_secs(3);

/// Tracks the floor of one server's open requests.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    /// Samples within [`FLOOR_WINDOW`], and the newest one before that.
    samples: VecDeque<(Instant, u64)>,
    floor: Option<u64>,
    /// Sum of all rises of the floor.
    pub(crate) growth: u64,
}

impl Backlog {
    pub(crate) fn observe(&mut self, now: Instant, open_requests: u64) {
        self.samples.push_back((now, open_requests));
        while self.samples.get(1).is_some_and(|(at, _)| now.duration_since(*at) >= FLOOR_WINDOW) {
            self.samples.pop_front();
        }
        let floor = self.samples.iter().map(|(_, it)| *it).min().unwrap_or(open_requests);
        self.growth += floor.saturating_sub(self.floor.replace(floor).unwrap_or(floor));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hanging_requests_count_but_bursts_and_long_streams_do_not() {
        let grown = |open: fn(u64) -> u64| {
            let (mut backlog, began) = (Backlog::default(), Instant::now());
            (0..=20).for_each(|second| {
                backlog.observe(began + Duration::from_secs(second), open(second))
            });
            backlog.growth
        };
        assert_eq!([grown(|it| 5 * it), grown(|it| 50 * (it % 3)), grown(|_| 900)], [85, 0, 0]);
    }
}
