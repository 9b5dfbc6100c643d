//! After a start, the daemon waits briefly for an up-to-date log, which shows whether its installed
//! releases are still the right ones.

use core::time::Duration;

use baton_base::time::Instant;

/// After this time a server starts its installed releases anyway, because services must also start
/// without a quorum.
pub const LOG_WAIT_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LogWait {
    /// The agent has had no input, and so does not know the time.
    NotStarted,
    Until(Instant),
    Done,
}

impl LogWait {
    /// Advances the wait to `now`. Returns true only in the call in which it expires.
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
