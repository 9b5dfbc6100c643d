//! Backoff of the election timeout, for voters that are slow and not dead.
//!
//! With a fixed timeout, overloaded servers never get a leader: each candidate gives up, and each
//! leader steps down, just before the responses arrive. So the timeout doubles whenever a message
//! proves that it has expired too early. Silence proves nothing, which keeps the election after a
//! crash or a partition fast. Raft's safety does not depend on any timeout.

use core::time::Duration;

use baton_base::time::Instant;

/// Largest factor. It allows round trips of 3 s, beyond which no permit is granted anyway, and
/// keeps the timeout below the 10 s for which commands wait for an election.
const FACTOR_MAX: u64 = 4;

/// Time after which the factor halves again.
const HALF_LIFE: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) struct ElectionBackoff {
    factor: u64,
    changed_at: Instant,
    ticks: u64,
    timeout: Timeout,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Timeout {
    Running,
    /// A connection has opened or closed, which explains an expiry.
    Excused,
    /// The timeout has expired in this term.
    Expired(u64),
}

impl ElectionBackoff {
    pub(super) fn new(now: Instant) -> Self {
        Self { factor: 1, changed_at: now, ticks: 0, timeout: Timeout::Excused }
    }

    #[cfg(test)]
    pub(super) fn factor(&self) -> u64 {
        self.factor
    }

    /// Counts a tick, and returns whether it brings the timeout closer.
    pub(super) fn tick(&mut self, now: Instant) -> bool {
        if self.factor > 1 && now.since(self.changed_at) >= HALF_LIFE {
            (self.factor, self.changed_at) = (self.factor / 2, now);
        }
        self.ticks += 1;
        self.ticks.is_multiple_of(self.factor)
    }

    pub(super) fn on_connection_change(&mut self) {
        self.timeout = Timeout::Excused;
    }

    pub(super) fn on_expiry(&mut self, term: u64) {
        self.timeout = match self.timeout {
            Timeout::Excused => Timeout::Running,
            Timeout::Running | Timeout::Expired(_) => Timeout::Expired(term),
        };
    }

    /// Handles a message of the kind that the timeout waits for.
    pub(super) fn on_awaited_message(&mut self, now: Instant, term: u64) {
        if matches!(self.timeout, Timeout::Expired(expired_term) if term <= expired_term) {
            (self.factor, self.changed_at) = (FACTOR_MAX.min(2 * self.factor), now);
        }
        self.timeout = Timeout::Running;
    }
}
