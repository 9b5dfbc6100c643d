//! Bandwidth limits that an admin has configured for chunk transfers, and the throttle that
//! enforces them.

use core::num::NonZeroU64;
use core::str::FromStr;
use core::time::Duration;

use baton_base::time::Instant;

/// Time by which a sender may be ahead of its rate. It makes up for timers that wake late.
const BURST: Duration = Duration::from_millis(20);

/// Lowest limit in bits per second. Below it, a chunk would take longer than its receiver's
/// timeout.
const RATE_MIN: f64 = 1e6;

/// Limits of one node; `None` for no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Bandwidth {
    /// Rate at which the node sends.
    pub upload: Option<Rate>,
    /// Rate at which the node fetches. With this limit, the node accepts only chunks that it has
    /// requested.
    pub download: Option<Rate>,
    /// Rate at which the node and its neighbors in its zone together send to each other zone.
    pub between_zones: Option<Rate>,
}

/// Bytes per second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rate(NonZeroU64);

/// Error for text that is not a valid rate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("write a rate of at least 1 Mbit/s, such as \"200 Mbit/s\", \"1 Gbit/s\" or \"25 MB/s\"")]
pub struct RateError;

impl FromStr for Rate {
    type Err = RateError;

    fn from_str(text: &str) -> Result<Self, RateError> {
        // An `e` belongs to the number, as in `1e9`.
        let begins_unit =
            |character: char| character.is_alphabetic() && !matches!(character, 'e' | 'E');
        let (number, unit) = text.trim().split_at(text.trim().find(begins_unit).ok_or(RateError)?);
        let bits = number
            .trim()
            .parse::<f64>()
            .ok()
            .zip(unit_to_bits(unit))
            .map(|(number, bits)| number * bits);
        let bits = bits.filter(|bits| bits.is_finite() && *bits >= RATE_MIN);
        bits.and_then(|bits| NonZeroU64::new((bits / 8.0) as u64)).map(Self).ok_or(RateError)
    }
}

/// Returns the bits per second that `unit` stands for. `mb/s` could mean bits or bytes, so it gives
/// `None`.
fn unit_to_bits(unit: &str) -> Option<f64> {
    let prefixes = [
        ("ki", 1024.0),
        ("mi", 1_048_576.0),
        ("gi", 1_073_741_824.0),
        ("k", 1e3),
        ("m", 1e6),
        ("g", 1e9),
    ];
    let lower = unit.to_ascii_lowercase();
    let (prefix, factor) = prefixes.into_iter().find(|(prefix, _)| lower.starts_with(prefix))?;
    match (unit.get(prefix.len()..)?, lower.get(prefix.len()..)?) {
        ("B/s" | "Bps", _) | (_, "byte/s" | "bytes/s") => Some(factor * 8.0),
        ("bps", _) | (_, "bit" | "bit/s" | "bits/s") => Some(factor),
        // `Mb/s` means bits. All in lower case, the unit is ambiguous.
        ("b/s", _) if unit != lower => Some(factor),
        _ => None,
    }
}

/// Rate limiter: tracks how long the bytes charged so far take at the limit's rate. A transfer is
/// charged with its plain size when it starts, and what it has saved is refunded when it ends.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Throttle {
    /// Time at which all charged bytes are paid off.
    used_until: Instant,
    /// Bytes that were charged but did not travel. They pay for the next transfers.
    refunded_bytes: u64,
}

impl Throttle {
    pub fn charge(&mut self, now: Instant, bytes: u64, limit: Option<Rate>) {
        let Some(Rate(rate)) = limit else { return };
        let prepaid_bytes = self.refunded_bytes.min(bytes);
        self.refunded_bytes -= prepaid_bytes;
        let duration =
            Duration::from_micros((bytes - prepaid_bytes).saturating_mul(1_000_000) / rate);
        self.used_until = self.used_until.max(now).after(duration);
    }

    pub fn refund(&mut self, bytes: u64) {
        self.refunded_bytes = self.refunded_bytes.saturating_add(bytes);
    }

    /// Returns the time from which more bytes may be transferred, or `None` if they may be now.
    pub fn blocked_until(&self, now: Instant) -> Option<Instant> {
        let wait = self.used_until.since(now).saturating_sub(BURST);
        (!wait.is_zero()).then(|| now.after(wait))
    }

    pub fn allows_transfer(&self, now: Instant) -> bool {
        self.blocked_until(now).is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_needs_its_unit() {
        assert_eq!("200 Mbit/s".parse::<Rate>(), "25MB/s".parse());
        assert_eq!("0.2 Gbit/s".parse::<Rate>().unwrap().0.get(), 25_000_000);
        for same in ["200Mbps", "200mbit", " 200 Mb/s ", "200000 kbit/s", "25 MBps", "2e2 Mbit/s"] {
            assert_eq!(same.parse::<Rate>(), "25MB/s".parse(), "{same}");
        }
        for wrong in
            ["200", "25 mb/s", "200 Mb", "0 Mbit/s", "-5 Mbit/s", "inf Gbit/s", "NaN MB/s", ""]
        {
            assert_eq!(wrong.parse::<Rate>(), Err(RateError), "{wrong}");
        }
    }
}
