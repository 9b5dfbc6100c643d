//! Finds out from a process's mounts which release it runs.

use std::io;
use std::path::{Path, PathBuf};

use baton_base::id::ReleaseId;

use baton_host::mounts::{self, Mount};
use baton_host::store::release_of_tree;

/// Returns the release that is mounted for a process, and its mount point. That is `directory`,
/// unless `node.toml` has changed since the process started. Fails if the process has exited, for
/// example.
pub fn mounted_release(process: u32, directory: &Path) -> io::Result<Option<(ReleaseId, PathBuf)>> {
    // An administrator may have mounted a release for the whole server.
    let host_points = mounts::points()?;
    let process_mounts = mounts::for_process(process)?.into_iter().rev();
    let candidates = process_mounts
        .filter(|mount| mount.point == directory || !host_points.contains(&mount.point));
    let release = |Mount { source, point }| Some((release_of_tree(&source)?, point));
    Ok(candidates.filter_map(release).min_by_key(|(_, point)| point.iter().count()))
}

/// Returns whether systemd is still setting up a process for a unit. Until the process executes the
/// unit's command, it may see different files than that command will.
pub fn is_being_prepared(process: u32) -> bool {
    let program = std::fs::read_link(format!("/proc/{process}/exe"));
    let name = program.as_deref().ok().and_then(Path::file_name);
    // In the middle of an exec, a process already has its new executable, but no arguments yet.
    let lacks_arguments = || {
        std::fs::read(format!("/proc/{process}/cmdline")).is_ok_and(|cmdline| cmdline.is_empty())
    };
    name.is_some_and(|name| name == "systemd" || name == "systemd-executor" || lacks_arguments())
}
