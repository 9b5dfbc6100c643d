//! Failures to deliver a message, and whether another attempt can help.

use std::time::Duration;

/// Failed attempt.
#[derive(Debug)]
pub(super) struct DeliveryError {
    /// Cause, which all members can read.
    pub(super) reason: String,
    pub(super) kind: DeliveryErrorKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DeliveryErrorKind {
    /// The destination is down or out of reach, so that later messages would fail, too.
    Unreachable,
    /// The destination asks for this pause.
    Busy(Duration),
    /// The destination has got the message, and failed. The message may be the cause.
    Failed,
    /// The destination will never take this message.
    Rejected,
}

impl DeliveryErrorKind {
    /// Returns what the status of an answer means, and the pause that the answer asks for.
    pub(super) fn from_status(status: u16, retry_after: Option<Duration>) -> Self {
        match (status, retry_after) {
            (429 | 503, Some(retry_after)) => Self::Busy(retry_after),
            (408 | 425 | 429 | 502..=504, _) => Self::Unreachable,
            (500.., _) => Self::Failed,
            _ => Self::Rejected,
        }
    }
}

impl From<String> for DeliveryError {
    fn from(reason: String) -> Self {
        Self { reason, kind: DeliveryErrorKind::Unreachable }
    }
}
