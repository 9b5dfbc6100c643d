//! Free space of a file system.

use std::io;
use std::path::Path;

/// Returns the bytes that a user other than root may still write to the file system of `path`.
pub fn free_bytes(path: impl AsRef<Path>) -> io::Result<u64> {
    let disk = rustix::fs::statvfs(path.as_ref())?;
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
}
