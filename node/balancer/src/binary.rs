//! Programs of the balancers on this machine.

use std::path::PathBuf;

pub use baton_host::executable::find;

/// Returns the path of `haproxy`, if it is installed.
pub fn find_haproxy() -> Option<PathBuf> {
    find("haproxy")
}
