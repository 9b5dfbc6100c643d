//! Tracks all processes of a service, so that they can be found and killed.
//!
//! If cgroup v2 is writable, the service gets its own cgroup, which neither `fork` nor `setsid`
//! escapes. Otherwise its processes are identified by ancestry and by a marker in their
//! environment. The shim is their subreaper, so orphans become its children instead of PID 1's. The
//! marker finds processes whose shim was killed. The id of a dead process is never trusted, because
//! the kernel reuses ids.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use rustix::process::{Signal, kill_process};

use super::identity::to_pid;
use super::message::Containment;
use baton_base::collect::CollectTree as _;
use baton_host::processes::{self, has_exited};
use procfs_core::ProcessCGroups;
use procfs_core::process::{MountInfos, Stat};

/// How many levels below the service's cgroup are searched. Deeper levels exist only if somebody is
/// trying to hide.
const CGROUP_DEPTH_MAX: usize = 8;

/// How many ancestors of a process are followed. The limit guards against `/proc` changing while it
/// is read.
const ANCESTORS_MAX: usize = 64;

/// Top-level cgroup that contains the cgroups of all services on this host.
const PARENT_CGROUP: &str = "baton";

/// Environment variable that marks a service's processes. Its value is the shim's directory.
pub(super) const MARKER_VAR: &str = "BATON_SHIM";

/// Identifies the processes of one service when there is no cgroup.
#[derive(Clone, Copy, Debug)]
pub(super) struct ProcessFamily<'a> {
    /// The shim's directory, which is the value of [`MARKER_VAR`].
    pub dir: &'a Path,
    /// The service's main process, while it is known to be alive.
    pub main_pid: Option<u32>,
}

impl Containment {
    /// Creates a cgroup for the service in `dir`, or falls back to the process tree. The shim moves
    /// itself into a sibling of the service's cgroup.
    pub(super) fn set_up(dir: &Path) -> Self {
        match create_cgroup(dir) {
            Ok(service_cgroup) => Self::Cgroup(service_cgroup),
            Err(reason) => Self::ProcessTree { reason },
        }
    }

    /// Recreates the service's cgroup if it was removed while empty, as systemd does below a unit
    /// that it stops.
    pub(super) fn recreate_cgroup(&mut self) {
        let Self::Cgroup(service_cgroup) = self else { return };
        if let Err(error) = fs::create_dir_all(&*service_cgroup) {
            let reason = format!("{}: {error}", service_cgroup.display());
            eprintln!("shim: the cgroup is gone: {reason}");
            *self = Self::ProcessTree { reason };
        }
    }

    /// Returns the file to which a process writes `0` to join the service's cgroup.
    pub(super) fn cgroup_procs_file(&self) -> Option<PathBuf> {
        match self {
            Self::Cgroup(dir) => Some(dir.join("cgroup.procs")),
            Self::ProcessTree { .. } => None,
        }
    }

    /// Returns all living processes of the service.
    pub(super) fn members(&self, family: ProcessFamily<'_>) -> Vec<u32> {
        match self {
            Self::Cgroup(dir) => {
                let mut pids = Vec::new();
                cgroup_members(dir, CGROUP_DEPTH_MAX, &mut pids);
                pids
            }
            Self::ProcessTree { .. } => tree_members(family, std::process::id()),
        }
    }

    /// Sends `signal` to every process of the service.
    pub(super) fn signal_all(&self, family: ProcessFamily<'_>, signal: Signal) {
        for pid in self.members(family).into_iter().filter_map(to_pid) {
            // Ignore errors: the process may have exited meanwhile, and the caller checks again.
            let _ = kill_process(pid, signal);
        }
    }

    /// Kills every process of the service, including those that fork meanwhile.
    pub(super) fn kill_all(&self, family: ProcessFamily<'_>) {
        if let Self::Cgroup(dir) = self
            && fs::write(dir.join("cgroup.kill"), "1").is_ok()
        {
            return;
        }
        self.signal_all(family, Signal::KILL);
    }

    /// Removes the cgroups that [`Self::set_up`] created. The shim leaves them first.
    pub(super) fn tear_down(&self) {
        let Self::Cgroup(service_cgroup) = self else { return };
        let Some(base) = service_cgroup.parent() else { return };
        let Some(parent_cgroup) = base.parent() else { return };
        let leave_result = fs::write(parent_cgroup.join("cgroup.procs"), "0");
        let result = leave_result
            .and_then(|()| fs::remove_dir(service_cgroup))
            .and_then(|()| fs::remove_dir(base.join("shim")))
            .and_then(|()| fs::remove_dir(base));
        if let Err(error) = result {
            eprintln!("shim: cgroup {} stays: {error}", base.display());
        }
        if parent_cgroup.ends_with(PARENT_CGROUP) {
            let _ = fs::remove_dir(parent_cgroup); // if it was the last
        }
    }
}

/// Creates the cgroup outside the daemon's, because a service manager or the OOM killer may kill
/// the daemon's cgroup as a whole. Falls back to a child of the daemon's cgroup if only that one is
/// writable.
fn create_cgroup(dir: &Path) -> Result<PathBuf, String> {
    let (mount, current_cgroup_dir) = current_cgroup()?;
    let name = blake3::hash(dir.as_os_str().as_encoded_bytes()).to_hex();
    let name = name.get(..16).unwrap_or_default();
    let parent_cgroup = mount.join(PARENT_CGROUP);
    remove_empty_cgroups(&parent_cgroup);
    enter_cgroup(&parent_cgroup.join(name))
        // Retry, because another shim may have removed the cgroup while it was still empty.
        .or_else(|_| enter_cgroup(&parent_cgroup.join(name)))
        .or_else(|_| enter_cgroup(&current_cgroup_dir.join(format!("{PARENT_CGROUP}-{name}"))))
}

/// Moves this shim into a leaf of the cgroup `base`, and returns the leaf for the service.
fn enter_cgroup(base: &Path) -> Result<PathBuf, String> {
    let (shim, service) = (base.join("shim"), base.join("service"));
    let error_at = |path: &Path| {
        let path = path.to_owned();
        move |error: io::Error| format!("{}: {error}", path.display())
    };
    for leaf in [&shim, &service] {
        fs::create_dir_all(leaf).map_err(error_at(leaf))?;
    }
    let procs_file = shim.join("cgroup.procs");
    fs::write(&procs_file, "0").map_err(error_at(&procs_file))?;
    Ok(service)
}

/// Removes the cgroups of services and shims that were killed and have no processes left.
fn remove_empty_cgroups(parent_cgroup: &Path) {
    let Ok(entries) = fs::read_dir(parent_cgroup) else { return };
    for base in entries.flatten().map(|entry| entry.path()).filter(|path| path.is_dir()) {
        let events = fs::read_to_string(base.join("cgroup.events")).unwrap_or_default();
        if events.lines().any(|line| line == "populated 0") {
            for part in ["service", "shim", ""] {
                let _ = fs::remove_dir(base.join(part)); // refused where somebody has come meanwhile
            }
        }
    }
}

/// Returns the mount point of cgroup2, and the directory of the cgroup that this process is in.
fn current_cgroup() -> Result<(PathBuf, PathBuf), String> {
    let (own_id, read_error) = (std::process::id(), |error| format!("/proc: {error}"));
    let mounts: MountInfos = processes::read(own_id, "mountinfo").map_err(read_error)?;
    let mount =
        mounts.into_iter().find(|it| it.fs_type == "cgroup2").ok_or("no cgroup2 is mounted")?;
    let ProcessCGroups(cgroups) = processes::read(own_id, "cgroup").map_err(read_error)?;
    let cgroup =
        cgroups.iter().find(|it| it.hierarchy == 0).ok_or("this process is in no cgroup2")?;
    let relative_path = Path::new(&cgroup.pathname)
        .strip_prefix(&mount.root)
        .map_err(|_| "the cgroup of this process lies outside the mount")?;
    let cgroup_dir = mount.mount_point.join(relative_path);
    Ok((mount.mount_point, cgroup_dir))
}

fn cgroup_members(dir: &Path, depth: usize, pids: &mut Vec<u32>) {
    let procs = fs::read_to_string(dir.join("cgroup.procs")).unwrap_or_default();
    pids.extend(procs.lines().filter_map(|line| line.parse::<u32>().ok()));
    let Some(depth) = depth.checked_sub(1) else { return };
    let Ok(entries) = fs::read_dir(dir) else { return };
    for entry in entries.flatten().filter(|entry| entry.path().is_dir()) {
        cgroup_members(&entry.path(), depth, pids);
    }
}

/// Returns every live process that descends from `shim` or from the main process, or that has the
/// marker.
fn tree_members(family: ProcessFamily<'_>, shim: u32) -> Vec<u32> {
    let processes = all_processes();
    let marker = format!("{MARKER_VAR}={}", family.dir.display());
    let is_member = |pid: u32| {
        pid != shim
            && (is_descendant(&processes, pid, &[Some(shim), family.main_pid])
                || has_marker(pid, &marker))
    };
    let living_pids = processes.iter().filter(|(_, stat)| !has_exited(stat)).map(|(pid, _)| *pid);
    living_pids.filter(|pid| is_member(*pid)).collect()
}

fn is_descendant(processes: &BTreeMap<u32, Stat>, pid: u32, ancestor_pids: &[Option<u32>]) -> bool {
    let parents = std::iter::successors(Some(pid), |pid| {
        processes.get(pid).map(|stat| stat.ppid.unsigned_abs())
    });
    parents.take(ANCESTORS_MAX).any(|ancestor| ancestor_pids.contains(&Some(ancestor)))
}

/// A process whose environment is unreadable belongs to another user, and counts as unmarked.
fn has_marker(pid: u32, marker: &str) -> bool {
    let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
    environment.split(|byte| *byte == 0).any(|entry| entry == marker.as_bytes())
}

fn all_processes() -> BTreeMap<u32, Stat> {
    processes::all()
        .into_iter()
        .filter_map(|pid| Some((pid, processes::stat(pid).ok()?)))
        .collect_map()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spawn_sleep(marker: Option<&Path>) -> std::process::Child {
        let mut command = std::process::Command::new("sleep");
        command.env_clear().envs(marker.map(|dir| (MARKER_VAR, dir))).arg("60").spawn().unwrap()
    }

    #[test]
    fn only_descendants_and_marked_processes_are_members() {
        let dir = Path::new("/nowhere/this test");
        let (mut marked, mut plain) = (spawn_sleep(Some(dir)), spawn_sleep(None));
        let me = std::process::id();
        let stranger = tree_members(ProcessFamily { dir, main_pid: None }, u32::MAX);
        let child = tree_members(ProcessFamily { dir, main_pid: Some(plain.id()) }, u32::MAX);
        let descended = tree_members(ProcessFamily { dir, main_pid: None }, me);
        for child in [&mut marked, &mut plain] {
            child.kill().unwrap();
            child.wait().unwrap();
        }
        assert_eq!(stranger, [marked.id()]);
        assert!(child.contains(&plain.id()));
        assert!(descended.contains(&plain.id()) && !descended.contains(&me));
        assert!(tree_members(ProcessFamily { dir, main_pid: None }, u32::MAX).is_empty());
    }
}
