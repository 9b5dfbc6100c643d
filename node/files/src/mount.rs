//! Identifies the mount that a file is on.

use std::ffi::OsStr;
use std::fs::File;
use std::io;

/// Returns the mount id of an open file. The device number is not enough, because a bind mount has
/// the device of its source.
#[cfg(target_os = "linux")]
pub fn id(file: &File) -> io::Result<u64> {
    use std::os::fd::AsRawFd as _;

    use rustix::fs::{AtFlags, StatxFlags, statx};

    let status = statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::MNT_ID).ok();
    if let Some(status) = status.filter(|status| status.stx_mask & StatxFlags::MNT_ID.bits() != 0) {
        return Ok(status.stx_mnt_id);
    }
    // Before Linux 5.8, `statx` has no mount id, and only the slower /proc has it.
    let fdinfo = std::fs::read_to_string(format!("/proc/self/fdinfo/{}", file.as_raw_fd()))?;
    let id = fdinfo.lines().find_map(|line| line.strip_prefix("mnt_id:")?.trim().parse().ok());
    id.ok_or_else(|| io::Error::other("the kernel does not name the mount of a file"))
}

/// Returns the device number of an open file, which identifies its mount on systems without bind
/// mounts.
#[cfg(not(target_os = "linux"))]
pub fn id(file: &File) -> io::Result<u64> {
    Ok(std::os::unix::fs::MetadataExt::dev(&file.metadata()?))
}

/// Returns whether a directory entry is known to be a mount point. Always `false` before Linux 5.8,
/// and on other systems.
pub fn is_mount_point(directory: &File, name: &OsStr) -> bool {
    #[cfg(target_os = "linux")]
    {
        use rustix::fs::{AtFlags, StatxAttributes, StatxFlags, statx};

        let status = statx(directory, name, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::empty());
        status.is_ok_and(|status| status.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
    }
    #[cfg(not(target_os = "linux"))]
    {
        let _ = (directory, name);
        false
    }
}
