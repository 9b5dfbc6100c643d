//! Retries with exponential back-off.

use std::fmt::Display;
use std::time::Duration;

use baton_base::backoff::Backoff;
use baton_base::id::GroupName;
use tokio::time::sleep;

/// The delays grow, so that a long outage costs little.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));

/// Retry state of one operation. Only the first failure is logged.
pub(crate) struct Retry<'a> {
    group: &'a GroupName,
    operation: &'static str,
    backoff: Backoff,
}

impl<'a> Retry<'a> {
    pub(crate) fn new(group: &'a GroupName, operation: &'static str) -> Self {
        Self { group, operation, backoff: BACKOFF }
    }

    pub(crate) async fn wait_after_failure(&mut self, error: &impl Display) {
        if self.backoff.failures() == 0 {
            tracing::error!(group = %self.group, %error, "{}; tried until it succeeds", self.operation);
        }
        sleep(self.backoff.fail()).await;
    }

    /// Logs the success if a failure was logged.
    pub(crate) fn log_success(self) {
        let failed = self.backoff.failures();
        if failed > 0 {
            let Self { group, operation, .. } = self;
            tracing::info!(%group, failed, "{operation}: done at last");
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn delays_grow_up_to_a_limit() {
        let group = "web".parse().unwrap();
        let mut attempts = Retry::new(&group, "trying");
        let mut pauses = Vec::new();
        for _ in 0..8 {
            let started = Instant::now();
            attempts.wait_after_failure(&"no").await;
            pauses.push(started.elapsed().as_millis());
        }
        assert_eq!(pauses, [200, 400, 800, 1600, 3200, 6400, 10_000, 10_000]);
    }
}
