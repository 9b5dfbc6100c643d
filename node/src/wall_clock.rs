//! Time of day on this machine.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Returns the time by the clock of this machine.
pub fn since_1970() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}
