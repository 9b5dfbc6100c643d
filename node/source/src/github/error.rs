//! Reasons why GitHub's API does not do what it is asked.

use std::fmt;
use std::time::Duration;

use baton_base::text;
use reqwest::header::HeaderMap;
use serde_json::Value;

use baton_api::exit::Failed;
use baton_api::http_client::retry_after;
use baton_api::view::local_time;
use baton_api::wall_clock::since_1970;

/// Pause that GitHub asks for after a rate limit whose end it does not name.
const LIMITED_FOR: Duration = Duration::from_secs(60);

/// Bytes of GitHub's own reason that are shown.
const REASON_BYTES_MAX: usize = 200;

/// Reason why a request to GitHub has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GithubError {
    /// GitHub does not have this, or hides it.
    NotFound,
    /// GitHub does not know the token, or its file holds none. The text says what to do.
    WrongToken(String),
    /// The token lacks a right.
    Forbidden,
    /// GitHub answers no more requests before this time, in seconds since 1970.
    RateLimited(u64),
    /// The answer cannot be written to the disk.
    NotWritten(String),
    /// GitHub answers with another status of failure, and this reason.
    Status(u16, String),
    /// Anything else, such as a lost connection.
    Failed(String),
}

impl GithubError {
    /// Returns the time after which the same request may succeed; `None` if waiting does not help.
    pub fn passes_after(&self) -> Option<Duration> {
        match self {
            Self::Failed(_) | Self::Status(408 | 500.., _) => Some(Duration::ZERO),
            Self::RateLimited(until) => {
                Some(Duration::from_secs(*until).saturating_sub(since_1970()))
            }
            _ => None,
        }
    }

    /// Returns the reason that an answer gives.
    pub(super) fn of(status: u16, headers: &HeaderMap, body: &str) -> Self {
        let said = reason_in(body);
        // Only the text tells a secondary rate limit from a missing right.
        let is_limit = status == 429 || said.contains("rate limit");
        match (status, answers_again(headers)) {
            (404, _) => Self::NotFound,
            (403 | 429, Some(until)) => Self::RateLimited(until),
            (403 | 429, None) if is_limit => Self::RateLimited(after(LIMITED_FOR)),
            (403, None) => Self::Forbidden,
            _ => Self::Status(status, said),
        }
    }
}

/// Returns the reason in the body of an answer, in one line.
fn reason_in(body: &str) -> String {
    let body: Value = serde_json::from_str(body).unwrap_or_default();
    let parts = ["/message", "/errors/0/message", "/errors/0"].map(|at| body.pointer(at)?.as_str());
    let said = Vec::from_iter(parts.into_iter().flatten()).join(": ");
    text::shorten(&said.replace(char::is_control, " "), REASON_BYTES_MAX)
}

/// Returns the time from which GitHub answers again, if its headers name one.
fn answers_again(headers: &HeaderMap) -> Option<u64> {
    let number =
        |wanted: &str| -> Option<u64> { headers.get(wanted)?.to_str().ok()?.trim().parse().ok() };
    let reset = number("x-ratelimit-reset").filter(|_| number("x-ratelimit-remaining") == Some(0));
    retry_after(headers).map(after).max(reset)
}

/// Returns the first whole second after a pause that begins now.
fn after(pause: Duration) -> u64 {
    since_1970().saturating_add(pause).as_secs().saturating_add(1)
}

impl fmt::Display for GithubError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotFound => f.write_str("GitHub does not have this, or hides it from this token"),
            Self::WrongToken(why) => f.write_str(why),
            Self::Forbidden => f.write_str(
                "GitHub refuses this request: the token lacks a right for it. --help names the rights, next to --github-token-file",
            ),
            Self::RateLimited(until) => {
                write!(
                    f,
                    "GitHub answers no more requests from here until {}; it answers 60 an hour without a token, and 5,000 with one from --github-token-file",
                    local_time(*until)
                )
            }
            Self::NotWritten(why) => {
                write!(f, "the download cannot be written, as on a full disk: {why}")
            }
            Self::Status(status, why) if why.is_empty() => write!(f, "GitHub answers with status {status}"),
            Self::Status(status, why) => write!(f, "GitHub answers with status {status}: {why}"),
            Self::Failed(why) => write!(f, "no answer from GitHub: {why}"),
        }
    }
}

impl From<GithubError> for Failed {
    fn from(error: GithubError) -> Self {
        match error {
            GithubError::NotFound | GithubError::WrongToken(_) | GithubError::Forbidden => {
                Self::refused(error)
            }
            GithubError::RateLimited(_)
            | GithubError::NotWritten(_)
            | GithubError::Status(..)
            | GithubError::Failed(_) => Self::error(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_used_up_limit_makes_people_wait() {
        let limit = |remaining: &str| {
            let fields =
                [("X-RateLimit-Remaining", remaining), ("x-ratelimit-reset", "1700000000")];
            HeaderMap::from_iter(
                fields.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())),
            )
        };
        assert_eq!(GithubError::of(403, &limit("0"), ""), GithubError::RateLimited(1_700_000_000));
        assert_eq!(GithubError::of(403, &limit("59"), ""), GithubError::Forbidden);
        assert_eq!(GithubError::of(404, &limit("59"), ""), GithubError::NotFound);
        assert_eq!(GithubError::of(502, &limit("59"), "").passes_after(), Some(Duration::ZERO));
        assert_eq!(GithubError::of(422, &limit("59"), "").passes_after(), None);
        let later = HeaderMap::from_iter([(reqwest::header::RETRY_AFTER, 50.into())]);
        let pause = GithubError::of(429, &later, "").passes_after().unwrap();
        assert!((40..=51).contains(&pause.as_secs()), "{pause:?}");
    }

    #[test]
    fn the_text_of_an_answer_tells_a_secondary_rate_limit_and_the_reason_of_a_refusal() {
        let limited = r#"{"message": "You have exceeded a secondary rate limit."}"#;
        let pause = GithubError::of(403, &HeaderMap::new(), limited).passes_after().unwrap();
        assert!((50..=61).contains(&pause.as_secs()), "{pause:?}");
        let invalid = r#"{"message": "Validation Failed", "errors": [{"message": "too\nlong"}]}"#;
        assert_eq!(
            GithubError::of(422, &HeaderMap::new(), invalid).to_string(),
            "GitHub answers with status 422: Validation Failed: too long"
        );
    }
}
