//! What the log keeps of the requests of a rollout.

use serde::{Deserialize, Serialize};

use crate::request_counts::RequestCount;

/// Requests by which the error guard judges a release.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorRecord {
    /// Requests to the group in the minutes before the rollout.
    #[serde(rename = "before")]
    pub before_rollout: RequestCount,
    /// Requests to the previous release during the rollout.
    #[serde(rename = "previous")]
    pub previous_release: RequestCount,
    /// Requests to the release.
    pub release: RequestCount,
    pub result: GuardResult,
}

/// A release is clearly slower if its typical response takes this many times as long, and at least
/// `SLOWDOWN_MS_MIN` longer. Each release needs `TIMED_REQUESTS_MIN` responses.
const SLOWDOWN_FACTOR: u64 = 3;
const SLOWDOWN_MS_MIN: u64 = 100;
const TIMED_REQUESTS_MIN: u64 = 20;

impl ErrorRecord {
    /// Returns the typical milliseconds before and with the release, if it is clearly slower.
    pub fn slowdown(self) -> Option<(u64, u64)> {
        let typical = |count: RequestCount| {
            (count.served >= TIMED_REQUESTS_MIN).then(|| count.typical_milliseconds().unwrap_or(0))
        };
        let (before, after) =
            (typical(self.before_rollout + self.previous_release)?, typical(self.release)?);
        (after
            >= before.saturating_mul(SLOWDOWN_FACTOR).max(before.saturating_add(SLOWDOWN_MS_MIN)))
        .then_some((before, after))
    }
}

/// Judgment of the error guard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum GuardResult {
    /// No balancer counts the requests.
    #[default]
    Uncounted,
    /// With so few requests, the guard would not have noticed a release that fails all of them.
    TooFewRequests,
    /// The release does not clearly fail more requests than the previous one.
    Passed,
    /// The release fails clearly more requests.
    Failed,
}
