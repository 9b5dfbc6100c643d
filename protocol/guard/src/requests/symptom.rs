//! Symptoms: ways in which a release fails its users without a 5xx status.
//!
//! Each symptom is normal in small numbers, so it counts only if it dominates the requests and was
//! rare before.

use crate::request_counts::RequestCount;

/// An instance is warm after this many seconds with traffic.
const WARMUP_SECONDS: u64 = 20;

/// Factor by which the typical response must have slowed down.
const SLOWDOWN_FACTOR: u64 = 5;

/// Way in which requests go wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Symptom {
    /// Requests hang.
    Unanswered,
    /// Requests get a 4xx status, as from a site that has vanished.
    Refused,
    /// Requests get a redirect, as in a redirect loop.
    Redirected,
    /// Responses are far slower than before.
    Slow,
}

impl Symptom {
    /// All symptoms, the worst first.
    pub const ALL: [Self; 4] = [Self::Unanswered, Self::Refused, Self::Redirected, Self::Slow];

    /// Returns the same requests, with those that have the symptom as failures.
    pub fn as_failures(self, count: RequestCount) -> RequestCount {
        let symptom_count = self.count_in(count);
        // Unanswered requests are not part of `served`, unlike those with the other symptoms.
        let served =
            if self == Self::Unanswered { count.served } else { count.served - symptom_count };
        RequestCount::new(served, count.failed.saturating_add(symptom_count))
    }

    fn count_in(self, count: RequestCount) -> u64 {
        match self {
            Self::Unanswered => count.details.unanswered,
            Self::Refused => count.refused.min(count.served),
            Self::Redirected => count.details.redirected.min(count.served),
            Self::Slow => count.details.slow.min(count.served),
        }
    }

    /// Returns the share of the requests that have the symptom.
    pub fn share(self, count: RequestCount) -> f64 {
        self.count_in(count) as f64 / self.as_failures(count).total().max(1) as f64
    }

    /// Whether the symptom dominates `count`, and was rare in `baseline`.
    pub fn dominates(self, count: RequestCount, baseline: RequestCount) -> bool {
        let (share, baseline_share) = (self.share(count), self.share(baseline));
        let typical_ms = |it: RequestCount| it.typical_milliseconds().unwrap_or(0);
        match self {
            Self::Unanswered => share > 0.25 && baseline_share <= share / 4.0,
            Self::Slow
                if typical_ms(count) < typical_ms(baseline).saturating_mul(SLOWDOWN_FACTOR) =>
            {
                false
            }
            Self::Slow | Self::Refused | Self::Redirected => share > 0.5 && baseline_share <= 0.25,
        }
    }

    /// Returns for how many seconds after an instance's start the symptom says nothing about its
    /// release.
    pub fn warmup_seconds(self) -> u64 {
        match self {
            Self::Unanswered | Self::Slow => WARMUP_SECONDS,
            Self::Refused | Self::Redirected => 0,
        }
    }

    /// Returns a phrase that can follow "counting" in a message.
    pub fn description(self) -> &'static str {
        match self {
            Self::Unanswered => "requests that hang",
            Self::Refused => "answers such as 403 and 404",
            Self::Redirected => "redirects",
            Self::Slow => "answers that take over a second",
        }
    }
}
