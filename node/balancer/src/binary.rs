//! Locates the installed `haproxy` and other binaries.

use std::path::PathBuf;

pub use baton_host::executable::find;

/// Returns the path of `haproxy`, if it is installed.
pub fn find_haproxy() -> Option<PathBuf> {
    find("haproxy")
}
