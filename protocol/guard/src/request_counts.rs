//! Counts of the requests that a balancer has sent to a service.

use core::iter::Sum;
use core::ops::{Add, AddAssign};

use serde::{Deserialize, Serialize};

use baton_base::codec::Field;

/// A response that takes at least this long counts as slow.
const SLOW_THRESHOLD_MS: u64 = 1_000;

/// Units of [`Details::log_time`] for each doubling of a time.
const STEPS_PER_DOUBLING: f64 = 16.0;

/// Numbers of requests that have ended.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, derive_more::Display,
)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[display("{failed} of {}", self.total())]
pub struct RequestCount {
    /// Requests that were answered with a status below 500.
    pub served: u64,
    /// Requests that were answered with a status from 500 on, or whose connection to the service broke.
    pub failed: u64,
    /// Served requests that got a status from 400 to 499. HAProxy counts 403 and 404 only together with the others.
    #[serde(default)]
    pub refused: u64,
    /// Further facts about the requests.
    #[serde(default, with = "Field::<5>")]
    #[cfg_attr(feature = "schemas", schemars(with = "Details"))]
    pub details: Details,
}

/// Facts that a status below 500 does not tell.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Details {
    /// Requests whose clients have left before an answer. For HAProxy, requests that have waited for 3 s, whatever became of them.
    pub unanswered: u64,
    /// Growth of the connections from nginx that stay open. It does not tell streams from requests that hang.
    pub lingering: u64,
    /// Served requests that got a redirect. HAProxy counts 304 only together with these.
    pub redirected: u64,
    /// Served requests whose answer began after a second or more.
    pub slow: u64,
    /// Sum of 16 · log2(1 + milliseconds until the answer began), over the served requests.
    pub log_time: u64,
}

impl Details {
    /// Returns the details of `count` served requests that have each taken this time.
    pub fn timed(count: u64, milliseconds: u64) -> Self {
        let steps = ((milliseconds as f64 + 1.0).log2() * STEPS_PER_DOUBLING).round() as u64;
        let slow = if milliseconds >= SLOW_THRESHOLD_MS { count } else { 0 };
        Self { slow, log_time: steps.saturating_mul(count), ..Self::default() }
    }

    fn combine(self, other: Self, operation: fn(u64, u64) -> Option<u64>) -> Option<Self> {
        Some(Self {
            unanswered: operation(self.unanswered, other.unanswered)?,
            lingering: operation(self.lingering, other.lingering)?,
            redirected: operation(self.redirected, other.redirected)?,
            slow: operation(self.slow, other.slow)?,
            log_time: operation(self.log_time, other.log_time)?,
        })
    }
}

impl From<Details> for RequestCount {
    fn from(details: Details) -> Self {
        Self { details, ..Self::default() }
    }
}

impl RequestCount {
    /// Returns a count without refused requests and details.
    pub const fn new(served: u64, failed: u64) -> Self {
        let details = Details { unanswered: 0, lingering: 0, redirected: 0, slow: 0, log_time: 0 };
        Self { served, failed, refused: 0, details }
    }

    /// Returns the geometric mean of the times to first byte. Unlike the average, it is hardly
    /// affected by a few long polls.
    pub fn typical_milliseconds(self) -> Option<u64> {
        let mean_steps = self.details.log_time as f64 / self.served.max(1) as f64;
        let time = (mean_steps / STEPS_PER_DOUBLING).exp2() - 1.0;
        (self.served > 0 && self.details.log_time > 0).then_some(time.round() as u64)
    }

    pub fn total(self) -> u64 {
        self.served.saturating_add(self.failed)
    }

    /// Returns the share of the requests that have failed, from 0 to 1.
    pub fn failure_rate(self) -> f64 {
        self.failed as f64 / self.total().max(1) as f64
    }

    /// Subtracts `part`. Returns `None` if any of its counts is larger, as after a counter reset.
    pub fn checked_sub(self, part: Self) -> Option<Self> {
        let served = self.served.checked_sub(part.served)?;
        let refused = self.refused.checked_sub(part.refused)?;
        let details = self.details.combine(part.details, u64::checked_sub)?;
        Some(Self { served, failed: self.failed.checked_sub(part.failed)?, refused, details })
    }
}

impl Add for RequestCount {
    type Output = Self;

    #[inline]
    fn add(self, other: Self) -> Self {
        let served = self.served.saturating_add(other.served);
        let refused = self.refused.saturating_add(other.refused);
        let details = self.details.combine(other.details, |a, b| Some(a.saturating_add(b)));
        let failed = self.failed.saturating_add(other.failed);
        Self { served, failed, refused, details: details.unwrap_or_default() }
    }
}

impl AddAssign for RequestCount {
    fn add_assign(&mut self, other: Self) {
        *self = *self + other;
    }
}

impl Sum for RequestCount {
    fn sum<I: Iterator<Item = Self>>(counts: I) -> Self {
        counts.fold(Self::default(), Add::add)
    }
}
