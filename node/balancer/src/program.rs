//! Programs of the balancers on this machine.

use std::path::PathBuf;

/// Returns the path of `haproxy`, if it is installed.
pub fn find() -> Option<PathBuf> {
    named("haproxy")
}

/// Returns the path of a program. Also looks where distributions put it for root only.
pub fn named(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut places: Vec<_> = std::env::split_paths(&path).collect();
    places.extend(["/usr/sbin", "/usr/local/sbin", "/snap/bin"].map(PathBuf::from));
    places.into_iter().map(|place| place.join(name)).find(|file| file.is_file())
}
