//! HAProxy's program on this machine.

use std::path::PathBuf;

/// Returns the path of `haproxy`, if it is installed. Also looks where distributions put it for root only.
pub fn find() -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut places: Vec<_> = std::env::split_paths(&path).collect();
    places.extend(["/usr/sbin", "/usr/local/sbin"].map(PathBuf::from));
    places.into_iter().map(|place| place.join("haproxy")).find(|file| file.is_file())
}
