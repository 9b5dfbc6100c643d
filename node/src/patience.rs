//! Lines about a step of a deployment that takes long, for output without a progress bar.

use std::time::{Duration, Instant};

use baton_api::caller::Caller;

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
}

/// Waits for some work, and names it while it lasts.
pub(crate) async fn naming<T>(caller: &Caller, step: &str, work: impl Future<Output = T>) -> T {
    let (mut work, mut patience) = (std::pin::pin!(work), Patience::new(Instant::now()));
    loop {
        if let Ok(done) = tokio::time::timeout_at(patience.next_line.into(), &mut work).await {
            return done;
        }
        if let Some(line) = patience.line(Instant::now(), step) {
            caller.tell(|| line);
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
