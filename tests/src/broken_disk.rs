//! A disk that hangs or fails for one daemon. `strace` intercepts the syncs of the thread that writes
//! the state, so this works on any file system, and ends without a trace.

use std::path::Path;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use crate::mesh::wait;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncDefect {
    Hangs,
    Fails,
}

/// The disk works again when this value is dropped.
pub struct BrokenDisk(Child);

impl BrokenDisk {
    /// Breaks the disk of the daemon with this process id. Needs root.
    pub fn start(daemon: Pid, defect: SyncDefect) -> Self {
        let threads = std::fs::read_dir(format!("/proc/{}/task", daemon.as_raw_nonzero()));
        let read = |thread: &Path, name| std::fs::read_to_string(thread.join(name)).ok();
        let mut threads = threads.unwrap().map(|entry| entry.unwrap().path());
        let writer = threads.find(|it| read(it, "comm").as_deref() == Some("disk\n")).unwrap();
        let effect = match defect {
            SyncDefect::Hangs => "delay_enter=1800s",
            SyncDefect::Fails => "error=EIO",
        };
        let strace = Command::new("strace")
            .args(["-qq", "-o", "/dev/null", "--trace=fsync,fdatasync"])
            .arg(format!("--inject=fsync,fdatasync:{effect}"))
            .arg("-p")
            .arg(writer.file_name().unwrap())
            .stdin(Stdio::null())
            .spawn();
        let disk = Self(strace.unwrap());
        wait("strace is attached", || {
            (!read(&writer, "status")?.contains("TracerPid:\t0\n")).then_some(())
        });
        disk
    }
}

impl Drop for BrokenDisk {
    fn drop(&mut self) {
        // It has ended already if the daemon has.
        let _ = kill_process(Pid::from_child(&self.0), Signal::KILL);
        let _ = self.0.wait();
    }
}
