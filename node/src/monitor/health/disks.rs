//! Measures the free space of the file systems that a service or its deployment depends on.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::fs::StatVfsMountFlags;

use baton_api::health::Disk;

/// Paths besides the data directory that hold units, logs, uploads and images.
const CHECKED_PATHS: [&str; 8] = [
    "/etc",
    "/var/lib",
    "/var/log",
    "/var/log/nginx",
    "/var/lib/nginx",
    "/var/cache/nginx",
    "/var/lib/containers",
    "/var/lib/docker",
];

/// Returns each writable file system once, starting with the one that holds the data directory.
pub(super) fn usage(data_dir: &Path) -> Vec<Disk> {
    let device_of = |path: &Path| path.metadata().ok().map(|metadata| metadata.dev());
    let mut devices = BTreeSet::new();
    let measure_disk = |path: &Path| {
        let device = device_of(path).filter(|device| devices.insert(*device))?;
        let disk = rustix::fs::statvfs(path)
            .ok()
            .filter(|disk| !disk.f_flag.contains(StatVfsMountFlags::RDONLY))?;
        let real_path = path.canonicalize().ok()?;
        let mount = real_path
            .ancestors()
            .take_while(|ancestor| device_of(ancestor) == Some(device))
            .last()?;
        Some(Disk {
            path: mount.display().to_string(),
            has_data: path == data_dir,
            bytes: disk.f_blocks.saturating_mul(disk.f_frsize),
            free_bytes: disk.f_bavail.saturating_mul(disk.f_frsize),
            inodes: disk.f_files,
            free_inodes: disk.f_favail,
        })
    };
    [data_dir].into_iter().chain(CHECKED_PATHS.map(Path::new)).filter_map(measure_disk).collect()
}

/// Returns how many files can still be created on a disk, or `None` if its file system has no such
/// limit.
pub(super) fn free_inodes(directory: &Path) -> Option<u64> {
    let disk = rustix::fs::statvfs(directory).ok()?;
    (disk.f_files > 0).then_some(disk.f_favail)
}
