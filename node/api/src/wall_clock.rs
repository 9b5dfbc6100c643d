//! Time of day on this machine.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use baton_base::collect::CollectTree as _;
use baton_base::id::Version;

/// Returns the time by the clock of this machine.
pub fn unix_time() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Returns the version of a release that nobody named: the time in seconds since 1970, or the next second that is not `taken`.
pub fn timestamp_version(taken: impl IntoIterator<Item = Version>) -> Version {
    let (taken, mut second) = (taken.collect_set(), unix_time().as_secs());
    loop {
        #[allow(clippy::expect_used)]
        let version =
            format!("t{second}").parse().expect("Invariant: a letter and digits are a name");
        if !taken.contains(&version) {
            return version;
        }
        second += 1;
    }
}

/// Automatic versions that a command tries, if other machines have taken them first.
pub const VERSION_ATTEMPTS: usize = 16;
