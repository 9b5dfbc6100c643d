//! Signs of life during a step that takes long, for output without a progress bar.

use std::convert::Infallible;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use super::Caller;

/// Time after which a step is named, and the limits of the growing pause between further lines.
const NAMED_AFTER: Duration = Duration::from_secs(2);
const PAUSE_MIN: Duration = Duration::from_secs(10);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// Clock of one step.
pub struct Patience {
    begun: Instant,
    next_line: Instant,
}

impl Patience {
    /// Starts the clock.
    pub fn new(now: Instant) -> Self {
        Self { begun: now, next_line: now + NAMED_AFTER }
    }

    /// Returns a line about the `step`, if one is due.
    pub fn line(&mut self, now: Instant, step: &str) -> Option<String> {
        (now >= self.next_line).then(|| {
            let taken = now - self.begun;
            self.next_line = now + taken.clamp(PAUSE_MIN, PAUSE_MAX);
            format!("{step}: {} s so far", taken.as_secs())
        })
    }

    fn until_next_line(&self) -> Duration {
        self.next_line.saturating_duration_since(Instant::now())
    }
}

impl Caller {
    /// Does blocking work. If that takes long, says `what` it is, and how long it has taken.
    pub fn step<T>(&self, what: &str, work: impl FnOnce() -> T) -> T {
        let (working, ended) = mpsc::channel::<Infallible>();
        let mut patience = Patience::new(Instant::now());
        std::thread::scope(|scope| {
            scope.spawn(move || {
                while ended.recv_timeout(patience.until_next_line())
                    == Err(RecvTimeoutError::Timeout)
                {
                    self.name_step(&mut patience, what);
                }
            });
            let _working = working;
            work()
        })
    }

    /// Like [`Self::step`], for work that does not block.
    pub async fn await_step<T>(&self, what: &str, work: impl Future<Output = T>) -> T {
        let (mut work, mut patience) = (std::pin::pin!(work), Patience::new(Instant::now()));
        loop {
            match tokio::time::timeout(patience.until_next_line(), &mut work).await {
                Ok(done) => return done,
                Err(_) => self.name_step(&mut patience, what),
            }
        }
    }

    fn name_step(&self, patience: &mut Patience, what: &str) {
        if let Some(line) = patience.line(Instant::now(), what) {
            self.tell(|| line);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_is_named_after_two_seconds_and_at_least_each_minute() {
        let begun = Instant::now();
        let mut patience = Patience::new(begun);
        let lines =
            (0..220).filter_map(|it| patience.line(begun + Duration::from_secs(it), "task"));
        assert_eq!(
            Vec::from_iter(lines),
            [2, 12, 24, 48, 96, 156, 216].map(|it| format!("task: {it} s so far"))
        );
    }
}
