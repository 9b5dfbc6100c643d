//! Prints occasional progress lines during a slow step, for output that has no progress bar.

use std::convert::Infallible;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use super::ClientContext;

/// Delay before the first line. The interval between later lines grows from `LINE_INTERVAL_MIN` to
/// `LINE_INTERVAL_MAX`.
const FIRST_LINE_DELAY: Duration = Duration::from_secs(2);
const LINE_INTERVAL_MIN: Duration = Duration::from_secs(10);
const LINE_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// Decides when the next progress line of a step is due.
pub struct ProgressTimer {
    started_at: Instant,
    next_line_at: Instant,
}

impl ProgressTimer {
    pub fn new(now: Instant) -> Self {
        Self { started_at: now, next_line_at: now + FIRST_LINE_DELAY }
    }

    /// Returns a progress line for `step` if one is due, and schedules the next.
    pub fn poll_line(&mut self, now: Instant, step: &str) -> Option<String> {
        (now >= self.next_line_at).then(|| {
            let elapsed = now - self.started_at;
            self.next_line_at = now + elapsed.clamp(LINE_INTERVAL_MIN, LINE_INTERVAL_MAX);
            format!("{step}: {} s so far", elapsed.as_secs())
        })
    }

    fn until_next_line(&self) -> Duration {
        self.next_line_at.saturating_duration_since(Instant::now())
    }
}

impl ClientContext {
    /// Runs blocking work. While it takes long, prints its description and the elapsed time.
    pub fn run_step<T>(&self, description: &str, work: impl FnOnce() -> T) -> T {
        let (done_sender, done_receiver) = mpsc::channel::<Infallible>();
        let mut timer = ProgressTimer::new(Instant::now());
        std::thread::scope(|scope| {
            scope.spawn(move || {
                while done_receiver.recv_timeout(timer.until_next_line())
                    == Err(RecvTimeoutError::Timeout)
                {
                    self.print_if_due(&mut timer, description);
                }
            });
            // Dropping the sender when `work` returns ends the thread that prints.
            let _done_sender = done_sender;
            work()
        })
    }

    /// Async version of [`Self::run_step`].
    pub async fn await_step<T>(&self, description: &str, work: impl Future<Output = T>) -> T {
        let (mut work, mut timer) = (std::pin::pin!(work), ProgressTimer::new(Instant::now()));
        loop {
            match tokio::time::timeout(timer.until_next_line(), &mut work).await {
                Ok(output) => return output,
                Err(_) => self.print_if_due(&mut timer, description),
            }
        }
    }

    fn print_if_due(&self, timer: &mut ProgressTimer, description: &str) {
        if let Some(line) = timer.poll_line(Instant::now(), description) {
            self.print_progress(|| line);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_step_is_reported_after_two_seconds_then_at_least_every_minute() {
        let start = Instant::now();
        let mut timer = ProgressTimer::new(start);
        let lines = (0..220)
            .filter_map(|second| timer.poll_line(start + Duration::from_secs(second), "task"));
        assert_eq!(
            Vec::from_iter(lines),
            [2, 12, 24, 48, 96, 156, 216].map(|it| format!("task: {it} s so far"))
        );
    }
}
