//! Failures to deliver a message, and whether another attempt can help.

use std::time::Duration;

/// Failed attempt.
#[derive(Debug)]
pub(super) struct Undelivered {
    /// Cause, which all members can read.
    pub(super) why: String,
    pub(super) kind: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// The destination is down or out of reach, so that later messages would fail, too.
    Unreachable,
    /// The destination asks for this pause.
    Busy(Duration),
    /// The destination has got the message, and failed. The message may be the cause.
    Failed,
    /// The destination will never take this message.
    Refused,
}

impl Kind {
    /// Returns what the status of an answer means, and the pause that the answer asks for.
    pub(super) fn of_status(status: u16, pause: Option<Duration>) -> Self {
        match (status, pause) {
            (429 | 503, Some(pause)) => Self::Busy(pause),
            (408 | 425 | 429 | 502..=504, _) => Self::Unreachable,
            (500.., _) => Self::Failed,
            _ => Self::Refused,
        }
    }
}

impl From<String> for Undelivered {
    fn from(why: String) -> Self {
        Self { why, kind: Kind::Unreachable }
    }
}
