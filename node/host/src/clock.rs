//! This machine's monotonic clock, wall clock and boot ID.

use std::io;
use std::time::{SystemTime, UNIX_EPOCH};

use baton_base::id::BootId;
use baton_base::time::{Instant, UnixTime};
use rustix::time::clock_gettime;

/// Returns the monotonic time, which keeps advancing while the machine is suspended.
pub fn now() -> Instant {
    let time = clock_gettime(crate::kernel::SINCE_BOOT);
    let seconds = u64::try_from(time.tv_sec).unwrap_or_default();
    let nanos = u64::try_from(time.tv_nsec).unwrap_or_default();
    Instant::from_micros(seconds.saturating_mul(1_000_000).saturating_add(nanos / 1_000))
}

pub fn wall() -> UnixTime {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    UnixTime(since_epoch.as_secs())
}

/// Returns the wall-clock time in milliseconds since 1970.
pub fn wall_ms() -> i64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since_epoch.as_millis()).unwrap_or(i64::MAX)
}

pub fn boot_id() -> io::Result<BootId> {
    let text = std::fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
    let digits = text.trim().replace('-', "");
    u128::from_str_radix(&digits, 16).map(BootId).map_err(|_| io::ErrorKind::InvalidData.into())
}
