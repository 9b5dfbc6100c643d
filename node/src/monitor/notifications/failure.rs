//! Delivery errors, classified by whether a retry can help.

use std::time::Duration;

#[derive(Debug)]
pub(super) struct DeliveryError {
    /// All members can read this text.
    pub(super) reason: String,
    pub(super) kind: DeliveryErrorKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DeliveryErrorKind {
    /// The destination is down or unreachable, so later messages would fail, too.
    Unreachable,
    /// The destination asks to wait this long.
    Busy(Duration),
    /// The destination received the message and then failed. The message may be the cause.
    Failed,
    /// The destination will never accept this message.
    Rejected,
}

impl DeliveryErrorKind {
    /// Classifies an HTTP status. `retry_after` is the value of the `Retry-After` header.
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
