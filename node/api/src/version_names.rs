//! Automatic versions, for releases to which the user has given none.

use baton_base::collect::CollectTree as _;
use baton_base::id::Version;

use crate::wall_clock::unix_time;

/// Returns a version for a release that was given none: `t` and the Unix time in seconds,
/// incremented until it is not in `taken`.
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

/// How many automatic versions a command tries, because another machine may take one first.
pub const VERSION_ATTEMPTS: usize = 16;
