//! Time of day on this machine.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use baton_protocol::id::Version;

/// Returns the time by the clock of this machine.
pub fn since_1970() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Returns the version of a release that nobody named: the time in seconds since 1970.
pub fn date_version() -> Version {
    let name = format!("t{}", since_1970().as_secs());
    #[allow(clippy::expect_used)]
    name.parse().expect("Invariant: a letter and digits are a name")
}
