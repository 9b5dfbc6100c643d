//! Gives each lab a number, from which its names, subnet and directory are derived, so that several
//! labs can run on one machine.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Labs on one machine at the same time. Each server takes some 60 MiB of memory, and more for its
/// disk.
const LABS_MAX: u8 = 32;

/// Directory of the Debian images and the labs. Only root can read it.
pub(super) const CACHE_DIR: &str = "/var/cache/baton-lab";

const REMOVE_SCRIPT: &str = include_str!("remove.sh");

/// Number of a lab. Everything that a lab makes on this machine is named after its number.
#[derive(Clone, Copy, Debug)]
pub(super) struct LabSlot(u8);

impl LabSlot {
    /// Claims a free number. It also removes the labs whose processes were killed before they could
    /// clean up. The claim lasts while any process has the returned file open.
    pub(super) fn claim() -> Result<(Self, File), String> {
        let mut claimed = None;
        for slot in (1..=LABS_MAX).map(Self) {
            if claimed.is_some() && !slot.directory().exists() {
                continue;
            }
            let file = slot.lock_file().map_err(|error| format!("{CACHE_DIR}: {error}"))?;
            if file.try_lock().is_err() || slot.owner_file().exists() {
                continue;
            }
            // After an interrupted run, a network namespace can be left without its directory.
            slot.remove()?;
            if claimed.is_none() {
                claimed = Some((slot, file));
            }
        }
        claimed.ok_or_else(|| format!("{LABS_MAX} labs run already"))
    }

    /// Returns the lab that was kept for `checkout`.
    pub(super) fn kept_for(checkout: &Path) -> Option<Self> {
        let kept_for = |slot: &Self| std::fs::read_to_string(slot.owner_file()).ok();
        (1..=LABS_MAX).map(Self).find(|slot| kept_for(slot).as_deref() == checkout.to_str())
    }

    fn lock_file(self) -> std::io::Result<File> {
        let path = self.directory().with_extension("lock");
        File::options().create(true).append(true).open(path)
    }

    /// Name of the lab, and the beginning of the names of its control groups and network
    /// namespaces.
    pub(super) fn name(self) -> String {
        format!("baton-lab{}", self.0)
    }

    /// Directory of the lab, a file system in memory.
    pub(super) fn directory(self) -> PathBuf {
        Path::new(CACHE_DIR).join(self.name())
    }

    /// File that marks the lab as kept after its process exits. It names the checkout that owns the
    /// lab.
    pub(super) fn owner_file(self) -> PathBuf {
        self.directory().join("kept-for")
    }

    /// Address in the lab's network, which is 10.218.NUMBER.0/24.
    pub(super) const fn address(self, last: u8) -> std::net::Ipv4Addr {
        std::net::Ipv4Addr::new(10, 218, self.0, last)
    }

    /// Command that removes the lab as soon as its standard input ends, unless it reads `keep`
    /// there.
    pub(super) fn remover(self) -> Result<Command, String> {
        let mut command = Command::new("setsid");
        command
            .args(["sh", "-c", REMOVE_SCRIPT, &self.name()])
            .arg(self.directory())
            .arg(cgroup_root()?);
        Ok(command)
    }

    /// Removes the lab.
    pub(super) fn remove(self) -> Result<(), String> {
        let output = self.remover()?.stdin(Stdio::null()).output();
        let output = output.map_err(|error| format!("setsid: {error}"))?;
        if output.status.success() {
            return Ok(());
        }
        Err(format!("{} remains: {}", self.name(), String::from_utf8_lossy(&output.stderr)))
    }
}

/// Returns the mount point of cgroup v2, which may exist alongside cgroup v1.
pub(super) fn cgroup_root() -> Result<PathBuf, String> {
    let mounts = std::fs::read_to_string("/proc/mounts").map_err(|error| error.to_string())?;
    let mut mounts = mounts.lines().map(|line| line.split(' ').collect::<Vec<_>>());
    let found = mounts.find(|fields| fields.get(2) == Some(&"cgroup2"));
    found.map(|fields| fields[1].into()).ok_or("no control groups of version 2".to_owned())
}
