//! Information about this machine's processes, from `/proc` (proc(5)). A process may exit at any
//! time, so every call can fail.

use std::collections::HashSet;
use std::path::PathBuf;
use std::{fs, io};

use procfs_core::FromRead;
use procfs_core::process::{Stat, Status};

/// Bounds the walk up the process tree. If processes exit during the walk, their IDs could form a
/// cycle.
const ANCESTORS_MAX: usize = 64;

/// Returns the ids of all processes, the lowest first.
pub fn all() -> Vec<u32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let mut ids = Vec::from_iter(entries.filter_map(|it| it.file_name().to_str()?.parse().ok()));
    ids.sort_unstable();
    ids
}

/// Parses one of a process's files. Its name, in some of them, need not be UTF-8.
pub fn read<T: FromRead>(process: u32, file: &str) -> io::Result<T> {
    let bytes = fs::read(format!("/proc/{process}/{file}"))?;
    T::from_read(String::from_utf8_lossy(&bytes).as_bytes()).map_err(io::Error::other)
}

pub fn stat(process: u32) -> io::Result<Stat> {
    read(process, "stat")
}

pub fn status(process: u32) -> io::Result<Status> {
    read(process, "status")
}

/// Returns whether a process is dead, even if not reaped yet.
pub fn has_exited(stat: &Stat) -> bool {
    matches!(stat.state, 'Z' | 'X' | 'x')
}

/// Returns the name of a process, which the kernel cuts to 15 bytes.
pub fn name(process: u32) -> Option<String> {
    Some(stat(process).ok()?.comm.replace(char::is_control, "?"))
}

pub fn parent(process: u32) -> Option<u32> {
    u32::try_from(stat(process).ok()?.ppid).ok().filter(|it| *it != 0)
}

/// Returns the ancestors of a process, starting with its parent.
pub fn ancestors(process: u32) -> impl Iterator<Item = u32> {
    std::iter::successors(parent(process), |it| parent(*it)).take(ANCESTORS_MAX)
}

/// Returns the control group by which systemd tracks a process.
pub fn control_group(process: u32) -> Option<PathBuf> {
    let text = fs::read_to_string(format!("/proc/{process}/cgroup")).ok()?;
    // systemd uses either the unified hierarchy or its own named one. If the other hierarchy exists
    // too, all processes are at its root.
    let paths = text.lines().filter_map(|line| {
        line.strip_prefix("0::").or_else(|| Some(line.split_once(":name=systemd:")?.1))
    });
    paths.filter(|path| *path != "/").max_by_key(|path| path.len()).map(PathBuf::from)
}

/// Returns the inodes of a process's sockets, or `None` if the daemon is not permitted to list
/// them.
pub fn sockets(process: u32) -> Option<HashSet<u64>> {
    let descriptors = match fs::read_dir(format!("/proc/{process}/fd")) {
        Ok(descriptors) => descriptors.flatten(),
        Err(error) => return (error.kind() == io::ErrorKind::NotFound).then(HashSet::new),
    };
    let inode =
        |link: PathBuf| link.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok();
    Some(descriptors.filter_map(|it| inode(fs::read_link(it.path()).ok()?)).collect())
}
