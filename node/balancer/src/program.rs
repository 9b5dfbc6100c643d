//! Programs of the balancers on this machine.

use std::path::PathBuf;

pub use baton_host::program::named;

/// Returns the path of `haproxy`, if it is installed.
pub fn find() -> Option<PathBuf> {
    named("haproxy")
}
