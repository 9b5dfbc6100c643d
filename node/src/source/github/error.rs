//! Reasons why GitHub's API does not do what it is asked.

use std::fmt;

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
    /// Anything else, such as a lost connection.
    Failed(String),
}

impl GithubError {
    /// Returns the reason that the headers of an answer give. `why` is the message of curl.
    pub(super) fn of(headers: &str, why: &str) -> Self {
        let status = headers.split(' ').nth(1).and_then(|status| status.parse().ok());
        match (status, answers_again(headers)) {
            (Some(404), _) => Self::NotFound,
            (Some(401), _) => Self::WrongToken,
            (Some(403 | 429), Some(until)) => Self::RateLimited(Some(until)),
            (Some(429), None) => Self::RateLimited(None),
            (Some(403), None) => Self::Forbidden,
            _ => Self::Failed(why.to_owned()),
        }
    }
}

/// Returns the time from which GitHub answers again, if the limit of requests is reached.
fn answers_again(headers: &str) -> Option<u64> {
    let number = |wanted: &str| -> Option<u64> {
        let mut fields = headers.lines().filter_map(|line| line.split_once(':'));
        fields.find(|(name, _)| name.eq_ignore_ascii_case(wanted))?.1.trim().parse().ok()
    };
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
            GithubError::RateLimited(_) | GithubError::NotWritten(_) | GithubError::Failed(_) => {
                Self::error(error)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_used_up_limit_makes_people_wait() {
        let limited =
            "HTTP/2 403 \r\nX-RateLimit-Remaining: 0\r\nx-ratelimit-reset: 1700000000\r\n";
        let error = GithubError::of(limited, "403");
        assert_eq!(error, GithubError::RateLimited(Some(1_700_000_000)));
        let forbidden = "HTTP/2 403 \r\nx-ratelimit-remaining: 59\r\nx-ratelimit-reset: 17\r\n";
        assert_eq!(GithubError::of(forbidden, "403"), GithubError::Forbidden);
        assert_eq!(GithubError::of("HTTP/2 404 \r\n", "404"), GithubError::NotFound);
        let unreachable = GithubError::of("", "curl: (6) Could not resolve host");
        assert!(unreachable.to_string().ends_with("Could not resolve host"));
    }
}
