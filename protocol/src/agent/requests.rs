//! Counts of the requests that a balancer has sent to a service.

use core::fmt;
use core::iter::Sum;
use core::ops::{Add, AddAssign};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Numbers of requests that have ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RequestCount {
    /// Requests that were answered with a status below 500.
    pub served: u64,
    /// Requests that were answered with a status from 500 on, or whose connection to the service broke.
    pub failed: u64,
    /// Served requests that got a status from 400 to 499. HAProxy counts 403 and 404 only together with the others.
    #[serde(default)]
    pub refused: u64,
}

impl RequestCount {
    /// Returns a count without refused requests.
    pub const fn new(served: u64, failed: u64) -> Self {
        Self { served, failed, refused: 0 }
    }

    /// Returns the same requests, with the refused ones as failures.
    #[must_use]
    pub fn strict(self) -> Self {
        Self::new(
            self.served.saturating_sub(self.refused),
            self.failed.saturating_add(self.refused),
        )
    }

    /// Returns whether these requests show a site that has vanished: most are refused, while few of the `usual` ones are.
    pub fn has_vanished(self, usual: Self) -> bool {
        self.refused > self.total() / 2 && usual.refused <= usual.total() / 4
    }

    /// Returns the number of all requests.
    pub fn total(self) -> u64 {
        self.served.saturating_add(self.failed)
    }

    /// Returns the share of the requests that have failed, from 0 to 1.
    pub fn share(self) -> f64 {
        self.failed as f64 / self.total().max(1) as f64
    }

    /// Returns the requests that `part` does not contain; `None` if it is no part of these, as after a reset of a counter.
    pub fn without(self, part: Self) -> Option<Self> {
        let served = self.served.checked_sub(part.served)?;
        let refused = self.refused.checked_sub(part.refused)?;
        Some(Self { served, failed: self.failed.checked_sub(part.failed)?, refused })
    }
}

impl Add for RequestCount {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        let served = self.served.saturating_add(other.served);
        let refused = self.refused.saturating_add(other.refused);
        Self { served, failed: self.failed.saturating_add(other.failed), refused }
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

/// Writes "3 of 120", for a sentence about failed requests.
impl fmt::Display for RequestCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}", self.failed, self.total())
    }
}
