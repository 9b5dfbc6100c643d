//! Time types for the state machines. The driver passes the time in, so a state machine never reads
//! a clock.

use core::time::Duration;

use serde::{Deserialize, Serialize};

/// Point in time on one machine's monotonic clock, in microseconds since an arbitrary start.
///
/// The clock never goes back and includes time spent asleep (`CLOCK_BOOTTIME` in the daemon).
/// Instants of two machines cannot be compared, so an `Instant` is never sent.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, derive_more::Debug)]
#[debug("{}.{:06}s", _0 / 1_000_000, _0 % 1_000_000)]
pub struct Instant(u64);

impl Instant {
    /// Start of the clock.
    pub const ZERO: Self = Self(0);

    /// Returns the instant `micros` microseconds after the clock's start.
    pub const fn from_micros(micros: u64) -> Self {
        Self(micros)
    }

    /// Returns the microseconds since the clock's start.
    pub const fn as_micros(self) -> u64 {
        self.0
    }

    /// Returns the time passed since `earlier`, or zero if `earlier` is later.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_micros(self.0.saturating_sub(earlier.0))
    }

    /// Returns this instant plus `duration`, saturating instead of overflowing.
    pub fn after(self, duration: Duration) -> Self {
        let micros = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        Self(self.0.saturating_add(micros))
    }
}

/// Wall-clock time, in seconds since 1970. Used only for expiry dates, freeze windows, jobs and the audit log; no
/// duration is ever measured with it.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct UnixTime(pub u64);

/// Returns the earlier of two timeouts, where `None` means never.
#[inline]
pub fn earliest(a: Option<Instant>, b: Option<Instant>) -> Option<Instant> {
    match (a, b) {
        (Some(a), Some(b)) => Some(a.min(b)),
        (one, None) | (None, one) => one,
    }
}
