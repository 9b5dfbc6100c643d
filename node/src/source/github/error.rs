//! Reasons why GitHub's API does not do what it is asked.

use std::fmt;
use std::time::Duration;

use reqwest::header::HeaderMap;

use crate::api::view::local_time;
use crate::exit::Failed;
use crate::wall_clock::since_1970;

/// Reason why a request to GitHub has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GithubError {
    /// GitHub does not have this, or hides it.
    NotFound,
    /// GitHub does not know the token.
    WrongToken,
    /// The token lacks a right.
    Forbidden,
    /// GitHub answers no more requests before this time, in seconds since 1970.
    RateLimited(Option<u64>),
    /// The answer cannot be written to the disk.
    NotWritten(String),
    /// GitHub answers with another status of failure.
    Status(u16),
    /// Anything else, such as a lost connection.
    Failed(String),
}

impl GithubError {
    /// Returns the time after which the same request may succeed; `None` if waiting does not help.
    pub(super) fn passes_after(&self) -> Option<Duration> {
        match self {
            Self::Failed(_) | Self::RateLimited(None) | Self::Status(408 | 500..) => {
                Some(Duration::ZERO)
            }
            Self::RateLimited(Some(until)) => {
                Some(Duration::from_secs(until.saturating_sub(since_1970().as_secs())))
            }
            _ => None,
        }
    }

    /// Returns the reason that an answer with this status gives.
    pub(super) fn of(status: u16, headers: &HeaderMap) -> Self {
        match (status, answers_again(headers)) {
            (404, _) => Self::NotFound,
            (401, _) => Self::WrongToken,
            (403 | 429, Some(until)) => Self::RateLimited(Some(until)),
            (429, None) => Self::RateLimited(None),
            (403, None) => Self::Forbidden,
            _ => Self::Status(status),
        }
    }
}

/// Returns the time from which GitHub answers again, if the limit of requests is reached.
fn answers_again(headers: &HeaderMap) -> Option<u64> {
    let number =
        |wanted: &str| -> Option<u64> { headers.get(wanted)?.to_str().ok()?.trim().parse().ok() };
    match number("x-ratelimit-remaining") {
        Some(0) => number("x-ratelimit-reset"),
        _ => number("retry-after").map(|seconds| since_1970().as_secs().saturating_add(seconds)),
    }
}

impl fmt::Display for GithubError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotFound => f.write_str("GitHub does not have this, or hides it from this token"),
            Self::WrongToken => f.write_str(
                "GitHub does not know the token, or it has expired; write a new one to the file of --github-token-file",
            ),
            Self::Forbidden => f.write_str(
                "GitHub refuses this request: the token lacks a right for it. --help names the rights, next to --github-token-file",
            ),
            Self::RateLimited(until) => {
                let until = until.map(|until| format!(" until {}", local_time(until)));
                let until = until.unwrap_or_default();
                write!(
                    f,
                    "GitHub answers no more requests from here{until}; with --github-token-file, it answers more"
                )
            }
            Self::NotWritten(why) => {
                write!(f, "the download cannot be written, as on a full disk: {why}")
            }
            Self::Status(status) => write!(f, "GitHub answers with status {status}"),
            Self::Failed(why) => write!(f, "no answer from GitHub: {why}"),
        }
    }
}

impl From<GithubError> for Failed {
    fn from(error: GithubError) -> Self {
        match error {
            GithubError::NotFound | GithubError::WrongToken | GithubError::Forbidden => {
                Self::refused(error)
            }
            GithubError::RateLimited(_)
            | GithubError::NotWritten(_)
            | GithubError::Status(_)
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
        assert_eq!(
            GithubError::of(403, &limit("0")),
            GithubError::RateLimited(Some(1_700_000_000))
        );
        assert_eq!(GithubError::of(403, &limit("59")), GithubError::Forbidden);
        assert_eq!(GithubError::of(404, &limit("59")), GithubError::NotFound);
        assert_eq!(GithubError::of(502, &limit("59")).passes_after(), Some(Duration::ZERO));
        assert_eq!(GithubError::of(422, &limit("59")).passes_after(), None);
        let later = HeaderMap::from_iter([(reqwest::header::RETRY_AFTER, 50.into())]);
        let pause = GithubError::of(429, &later).passes_after().unwrap();
        assert!((40..=50).contains(&pause.as_secs()), "{pause:?}");
    }
}
