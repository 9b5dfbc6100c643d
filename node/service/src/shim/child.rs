//! The service's main process: spawns it, adopts it from an earlier shim, and signals it. A shim is
//! the small process that owns a service and outlives the daemon.

use std::future::pending;
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{ChildStdin, Command, Stdio};
use std::time::Duration;

use baton_base::codec;
use baton_host::kernel;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::Signal;
use rustix::time::clock_gettime;
use tokio::time::sleep;

use super::containment::MARKER_VAR;
use super::identity::{ProcessIdentity, open_pidfd};
use super::launch::LaunchMessage;
use super::message::{Containment, RunningService, StartParams};
use super::output::ServiceOutput;
use super::record::{ChildRecord, StartRecord};

/// An adopted child must be polled, because the kernel reports an exit only to the parent.
const ADOPTED_POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct MainProcess {
    pub start_record: StartRecord,
    pub is_adopted: bool,
    handle: OwnedFd,
}

pub(super) struct SpawnParams<'a> {
    pub dir: &'a Path,
    pub start: StartParams,
    pub run_number: u64,
    pub containment: &'a Containment,
    pub output: &'a ServiceOutput,
}

impl MainProcess {
    pub fn spawn(params: SpawnParams<'_>) -> io::Result<Self> {
        let mut launcher = launcher_command(&params)?.spawn()?;
        // From here on, an early return closes the launcher's stdin, which makes the launcher exit.
        let stdin = launcher.stdin.take().ok_or_else(|| io::Error::other("no stdin"))?;
        let identity = ProcessIdentity::from_pid(launcher.id())?;
        let handle = open_pidfd(launcher.id())?.ok_or_else(|| io::Error::other("gone at once"))?;
        let SpawnParams { dir, start, run_number: run, containment, .. } = params;
        let start_record = StartRecord {
            start,
            run,
            identity,
            started_at: since_boot(),
            containment: containment.clone(),
        };
        ChildRecord::Started(Box::new(start_record.clone())).write(dir)?;
        send_launch(stdin, &start_record)?;
        Ok(Self { start_record, is_adopted: false, handle })
    }

    /// Adopts the child of an earlier shim. The inner `Err` returns `start_record` if the child has
    /// exited.
    pub fn adopt(start_record: StartRecord) -> io::Result<Result<Self, StartRecord>> {
        match start_record.identity.open()? {
            Some(handle) => Ok(Ok(Self { start_record, is_adopted: true, handle })),
            None => Ok(Err(start_record)),
        }
    }

    pub fn pid(&self) -> u32 {
        self.start_record.identity.pid
    }

    pub fn signal(&self, signal: Signal) {
        // This fails only if the process has exited, which is detected elsewhere.
        let _ = kernel::signal_process(&self.handle, signal);
    }

    /// Waits for an adopted child to exit. Never returns for the shim's own child, whose exit
    /// arrives as SIGCHLD.
    pub async fn wait_if_adopted(&self) {
        if !self.is_adopted {
            pending::<()>().await;
        }
        while !has_exited(&self.handle) {
            sleep(ADOPTED_POLL_INTERVAL).await;
        }
    }

    pub fn running_service(&self) -> RunningService {
        RunningService {
            release: self.start_record.start.release,
            version: self.start_record.start.version.clone(),
            pid: self.pid(),
            run: self.start_record.run,
            running_for: self.start_record.age(),
            adopted: self.is_adopted,
        }
    }
}

impl StartRecord {
    /// Returns the time since the start. Valid only within the same boot.
    pub fn age(&self) -> Duration {
        since_boot().saturating_sub(self.started_at)
    }
}

fn launcher_command(params: &SpawnParams<'_>) -> io::Result<Command> {
    // This link reaches the running binary, even after its file was replaced or deleted.
    let mut command = Command::new("/proc/self/exe");
    command.arg0("baton").args(["shim", "--launch"]).env_clear().stdin(Stdio::piped());
    command.env(MARKER_VAR, params.dir);
    command.stdout(params.output.child_end()?).stderr(params.output.child_end()?);
    Ok(command)
}

fn send_launch(mut stdin: ChildStdin, start_record: &StartRecord) -> io::Result<()> {
    let launch = LaunchMessage {
        cgroup_procs_file: start_record.containment.cgroup_procs_file(),
        start: start_record.start.clone(),
    };
    stdin.write_all(&codec::encode(&launch))
}

/// A pidfd becomes readable when its process exits.
fn has_exited(handle: &OwnedFd) -> bool {
    let mut fds = [PollFd::new(handle, PollFlags::IN)];
    poll(&mut fds, Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
}

fn since_boot() -> Duration {
    clock_gettime(kernel::SINCE_BOOT).try_into().unwrap_or_default()
}
