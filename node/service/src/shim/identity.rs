//! Identifies a process reliably, even if its id is later reused.

use std::fs;
use std::io;
use std::os::fd::OwnedFd;

use baton_host::processes;
use rustix::process::Pid;
use serde::{Deserialize, Serialize};

/// Process id, start time and boot id, which together are unique.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessIdentity {
    pub pid: u32,
    /// Start time in clock ticks since the boot.
    pub start_time: u64,
    /// Random id that the kernel gave to the boot.
    pub boot_id: String,
}

impl ProcessIdentity {
    /// Returns the identity of the process that currently has this id. Fails if there is none.
    pub fn from_pid(pid: u32) -> io::Result<Self> {
        Ok(Self { pid, start_time: processes::stat(pid)?.starttime, boot_id: boot_id()? })
    }

    /// Opens a pidfd for the process. Returns `None` if it has exited.
    ///
    /// The start time is compared after the pidfd is opened. If it matches, the id cannot have been
    /// reused before the open.
    pub fn open(&self) -> io::Result<Option<OwnedFd>> {
        if self.boot_id != boot_id()? {
            return Ok(None);
        }
        let Some(handle) = open_pidfd(self.pid)? else { return Ok(None) };
        match processes::stat(self.pid) {
            Ok(stat) if stat.starttime == self.start_time && !processes::has_exited(&stat) => {
                Ok(Some(handle))
            }
            Ok(_) => Ok(None),
            Err(error) if is_gone(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// Opens a pidfd for whichever process has this id, without checking its identity.
pub(super) fn open_pidfd(pid: u32) -> io::Result<Option<OwnedFd>> {
    let Some(pid) = to_pid(pid) else { return Ok(None) };
    match baton_host::kernel::open_process(pid) {
        Ok(handle) => Ok(Some(handle)),
        Err(rustix::io::Errno::SRCH) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

pub(super) fn to_pid(pid: u32) -> Option<Pid> {
    i32::try_from(pid).ok().and_then(Pid::from_raw)
}

fn is_gone(error: &io::Error) -> bool {
    // ESRCH: the process exited between opening and reading the file.
    error.kind() == io::ErrorKind::NotFound
        || error.raw_os_error() == Some(rustix::io::Errno::SRCH.raw_os_error())
}

fn boot_id() -> io::Result<String> {
    Ok(fs::read_to_string("/proc/sys/kernel/random/boot_id")?.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identity_does_not_match_a_reused_pid_or_another_boot() {
        let me = ProcessIdentity::from_pid(std::process::id()).unwrap();
        assert!(me.open().unwrap().is_some());
        let other_incarnation = ProcessIdentity { start_time: me.start_time + 1, ..me.clone() };
        assert!(other_incarnation.open().unwrap().is_none());
        let other_boot = ProcessIdentity { boot_id: "another".into(), ..me };
        assert!(other_boot.open().unwrap().is_none());
    }
}
