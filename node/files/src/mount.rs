//! Mount on which a file lies.

use std::ffi::OsStr;
use std::fs::File;
use std::io;

/// Returns the number of the mount of an open file. A bind mount has the device of its source, so the device does not tell.
///
/// # Errors
/// The kernel does not name it.
#[cfg(target_os = "linux")]
pub fn id(file: &File) -> io::Result<u64> {
    use std::os::fd::AsRawFd as _;

    use rustix::fs::{AtFlags, StatxFlags, statx};

    let known = statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::MNT_ID).ok();
    if let Some(known) = known.filter(|found| found.stx_mask & StatxFlags::MNT_ID.bits() != 0) {
        return Ok(known.stx_mnt_id);
    }
    // Before Linux 5.8, only this slower way tells it.
    let fdinfo = std::fs::read_to_string(format!("/proc/self/fdinfo/{}", file.as_raw_fd()))?;
    let id = fdinfo.lines().find_map(|line| line.strip_prefix("mnt_id:")?.trim().parse().ok());
    id.ok_or_else(|| io::Error::other("the kernel does not name the mount of a file"))
}

/// Returns the device of an open file, which stands for its mount on systems without bind mounts.
///
/// # Errors
/// The file cannot be examined.
#[cfg(not(target_os = "linux"))]
pub fn id(file: &File) -> io::Result<u64> {
    Ok(std::os::unix::fs::MetadataExt::dev(&file.metadata()?))
}

/// Returns whether an entry of a directory is known to be a mount point. Linux tells that from version 5.8 on.
pub fn is_mount_point(directory: &File, name: &OsStr) -> bool {
    #[cfg(target_os = "linux")]
    {
        use rustix::fs::{AtFlags, StatxAttributes, StatxFlags, statx};

        let found = statx(directory, name, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::empty());
        found.is_ok_and(|found| found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
    }
    #[cfg(not(target_os = "linux"))]
    {
        let _ = (directory, name);
        false
    }
}
