//! Wait of a daemon that has just started for a current log, which says whether its releases are still the right ones.

use core::time::Duration;

use baton_base::time::Instant;

/// Time after which a server starts what it has. Services must start without a quorum, too.
pub const LOG_WAIT_TIMEOUT: Duration = Duration::from_secs(10);

/// State of the wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LogWait {
    /// The agent has had no input, and so does not know the time.
    NotStarted,
    Until(Instant),
    Done,
}

impl LogWait {
    /// Follows the clock, and returns whether the time is up just now.
    pub(super) fn poll_expired(&mut self, now: Instant) -> bool {
        match *self {
            Self::NotStarted => *self = Self::Until(now.after(LOG_WAIT_TIMEOUT)),
            Self::Until(end) if now >= end => {
                *self = Self::Done;
                return true;
            }
            Self::Until(_) | Self::Done => {}
        }
        false
    }

    pub(super) fn deadline(self) -> Option<Instant> {
        let Self::Until(end) = self else { return None };
        Some(end)
    }
}
