//! Retries with exponential back-off.

use std::fmt::Display;
use std::time::Duration;

use baton_base::backoff::Backoff;
use baton_base::id::GroupName;
use tokio::time::sleep;

/// Pauses after failures. They grow, so that a long outage costs little.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));

/// Attempts at one task. Only the first failure is logged.
pub(crate) struct Attempts<'a> {
    group: &'a GroupName,
    what: &'static str,
    backoff: Backoff,
}

impl<'a> Attempts<'a> {
    pub(crate) fn new(group: &'a GroupName, what: &'static str) -> Self {
        Self { group, what, backoff: BACKOFF }
    }

    /// Waits before the next attempt.
    pub(crate) async fn failed(&mut self, error: &impl Display) {
        if self.backoff.failures() == 0 {
            tracing::error!(group = %self.group, %error, "{}; tried until it succeeds", self.what);
        }
        sleep(self.backoff.fail()).await;
    }

    /// Logs the success if a failure was logged.
    pub(crate) fn succeeded(self) {
        let failed = self.backoff.failures();
        if failed > 0 {
            let Self { group, what, .. } = self;
            tracing::info!(%group, failed, "{what}: done at last");
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn pauses_grow_up_to_a_bound() {
        let group = "web".parse().unwrap();
        let mut attempts = Attempts::new(&group, "trying");
        let mut pauses = Vec::new();
        for _ in 0..8 {
            let begun = Instant::now();
            attempts.failed(&"no").await;
            pauses.push(begun.elapsed().as_millis());
        }
        assert_eq!(pauses, [200, 400, 800, 1600, 3200, 6400, 10_000, 10_000]);
    }
}
