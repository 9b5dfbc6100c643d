//! Requests that wait, from a number that only tells how many are open at the moment.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Time for which a request must be open to count.
const WAITS_FOR: Duration = Duration::from_secs(3);

/// Growth of the number below which the open requests of one server do not fall.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    /// Latest numbers, and one that is older than [`WAITS_FOR`].
    open: VecDeque<(Instant, u64)>,
    floor: Option<u64>,
    /// Sum of all rises of the floor.
    pub(crate) grown: u64,
}

impl Backlog {
    /// Takes the present number of open requests.
    pub(crate) fn observe(&mut self, now: Instant, open: u64) {
        self.open.push_back((now, open));
        while self.open.get(1).is_some_and(|(at, _)| now.duration_since(*at) >= WAITS_FOR) {
            self.open.pop_front();
        }
        let floor = self.open.iter().map(|(_, it)| *it).min().unwrap_or(open);
        self.grown += floor.saturating_sub(self.floor.replace(floor).unwrap_or(floor));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_that_hang_count_and_busy_moments_and_lasting_streams_do_not() {
        let grown = |open: fn(u64) -> u64| {
            let (mut backlog, began) = (Backlog::default(), Instant::now());
            (0..=20).for_each(|it| backlog.observe(began + Duration::from_secs(it), open(it)));
            backlog.grown
        };
        assert_eq!([grown(|it| 5 * it), grown(|it| 50 * (it % 3)), grown(|_| 900)], [85, 0, 0]);
    }
}
