//! Errors of GitHub's API, and which of them are worth a retry.

use std::fmt;
use std::time::Duration;

use baton_base::text;
use reqwest::header::HeaderMap;
use serde_json::Value;

use baton_api::exit::CommandError;
use baton_api::http_client::retry_after;
use baton_api::view::format_local_time;
use baton_api::wall_clock::unix_time;

/// Delay that GitHub asks for when it does not say when a rate limit ends.
const DEFAULT_RATE_LIMIT_DELAY: Duration = Duration::from_secs(60);

/// GitHub's own error message is shortened to this length.
const REASON_BYTES_MAX: usize = 200;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GithubError {
    /// The resource does not exist, or GitHub hides it from this client.
    NotFound,
    /// GitHub rejects the token, or the token file holds none. The message says what to do.
    InvalidToken(String),
    /// The token lacks a permission.
    Forbidden,
    /// GitHub accepts no requests until this time, in Unix seconds.
    RateLimited(u64),
    /// The response cannot be written to disk.
    WriteFailed(String),
    /// Any other error status, with GitHub's message.
    Status(u16, String),
    /// Anything else, such as a lost connection.
    Failed(String),
}

impl GithubError {
    /// Returns how long to wait before a retry; `None` if a retry cannot help.
    pub fn retry_delay(&self) -> Option<Duration> {
        match self {
            Self::Failed(_) | Self::Status(408 | 500.., _) => Some(Duration::ZERO),
            Self::RateLimited(until) => {
                Some(Duration::from_secs(*until).saturating_sub(unix_time()))
            }
            _ => None,
        }
    }

    pub(super) fn from_response(status: u16, headers: &HeaderMap, body: &str) -> Self {
        let message = error_message(body);
        // Only the message distinguishes a secondary rate limit from a missing permission.
        let is_rate_limit = status == 429 || message.contains("rate limit");
        match (status, rate_limit_end(headers)) {
            (404, _) => Self::NotFound,
            (403 | 429, Some(until)) => Self::RateLimited(until),
            (403 | 429, None) if is_rate_limit => {
                Self::RateLimited(unix_time_after(DEFAULT_RATE_LIMIT_DELAY))
            }
            (403, None) => Self::Forbidden,
            _ => Self::Status(status, message),
        }
    }
}

/// Extracts GitHub's error message from a response body, as one line.
fn error_message(body: &str) -> String {
    let body: Value = serde_json::from_str(body).unwrap_or_default();
    let parts = ["/message", "/errors/0/message", "/errors/0"].map(|at| body.pointer(at)?.as_str());
    let message = Vec::from_iter(parts.into_iter().flatten()).join(": ");
    text::shorten(&message.replace(char::is_control, " "), REASON_BYTES_MAX)
}

/// Returns when the rate limit ends, in Unix seconds, if the headers say so.
fn rate_limit_end(headers: &HeaderMap) -> Option<u64> {
    let header_number =
        |header: &str| -> Option<u64> { headers.get(header)?.to_str().ok()?.trim().parse().ok() };
    let reset_time = header_number("x-ratelimit-reset")
        .filter(|_| header_number("x-ratelimit-remaining") == Some(0));
    retry_after(headers).map(unix_time_after).max(reset_time)
}

/// Returns the first whole Unix second after a pause that starts now.
fn unix_time_after(pause: Duration) -> u64 {
    unix_time().saturating_add(pause).as_secs().saturating_add(1)
}

impl fmt::Display for GithubError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotFound => f.write_str("GitHub does not have this, or hides it from this token"),
            Self::InvalidToken(reason) => f.write_str(reason),
            Self::Forbidden => f.write_str(
                "GitHub refuses this request: the token lacks a right for it. --help names the rights, next to --github-token-file",
            ),
            Self::RateLimited(until) => {
                write!(
                    f,
                    "GitHub answers no more requests from here until {}; it answers 60 an hour without a token, and 5,000 with one from --github-token-file",
                    format_local_time(*until)
                )
            }
            Self::WriteFailed(reason) => {
                write!(f, "the download cannot be written, as on a full disk: {reason}")
            }
            Self::Status(status, reason) if reason.is_empty() => write!(f, "GitHub answers with status {status}"),
            Self::Status(status, reason) => write!(f, "GitHub answers with status {status}: {reason}"),
            Self::Failed(reason) => write!(f, "no answer from GitHub: {reason}"),
        }
    }
}

impl From<GithubError> for CommandError {
    fn from(error: GithubError) -> Self {
        match error {
            GithubError::NotFound | GithubError::InvalidToken(_) | GithubError::Forbidden => {
                Self::refused(error)
            }
            GithubError::RateLimited(_)
            | GithubError::WriteFailed(_)
            | GithubError::Status(..)
            | GithubError::Failed(_) => Self::error(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_exhausted_rate_limit_delays_a_retry() {
        let limit = |remaining: &str| {
            let fields =
                [("X-RateLimit-Remaining", remaining), ("x-ratelimit-reset", "1700000000")];
            HeaderMap::from_iter(
                fields.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())),
            )
        };
        assert_eq!(
            GithubError::from_response(403, &limit("0"), ""),
            GithubError::RateLimited(1_700_000_000)
        );
        assert_eq!(GithubError::from_response(403, &limit("59"), ""), GithubError::Forbidden);
        assert_eq!(GithubError::from_response(404, &limit("59"), ""), GithubError::NotFound);
        assert_eq!(
            GithubError::from_response(502, &limit("59"), "").retry_delay(),
            Some(Duration::ZERO)
        );
        assert_eq!(GithubError::from_response(422, &limit("59"), "").retry_delay(), None);
        let later = HeaderMap::from_iter([(reqwest::header::RETRY_AFTER, 50.into())]);
        let pause = GithubError::from_response(429, &later, "").retry_delay().unwrap();
        assert!((40..=51).contains(&pause.as_secs()), "{pause:?}");
    }

    #[test]
    fn response_body_gives_secondary_rate_limit_and_error_message() {
        let limited = r#"{"message": "You have exceeded a secondary rate limit."}"#;
        let pause =
            GithubError::from_response(403, &HeaderMap::new(), limited).retry_delay().unwrap();
        assert!((50..=61).contains(&pause.as_secs()), "{pause:?}");
        let invalid = r#"{"message": "Validation Failed", "errors": [{"message": "too\nlong"}]}"#;
        assert_eq!(
            GithubError::from_response(422, &HeaderMap::new(), invalid).to_string(),
            "GitHub answers with status 422: Validation Failed: too long"
        );
    }
}
