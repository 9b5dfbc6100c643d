//! The service's main process: spawns it, adopts it from an earlier shim, and signals it.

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
    pub started: StartRecord,
    pub adopted: bool,
    handle: OwnedFd,
}

pub(super) struct SpawnParams<'a> {
    pub dir: &'a Path,
    pub start: StartParams,
    pub run: u64,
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
        let SpawnParams { dir, start, run, containment, .. } = params;
        let started = StartRecord {
            start,
            run,
            identity,
            at: since_boot(),
            containment: containment.clone(),
        };
        ChildRecord::Started(Box::new(started.clone())).write(dir)?;
        send_launch(stdin, &started)?;
        Ok(Self { started, adopted: false, handle })
    }

    /// Adopts the child of an earlier shim. The inner `Err` returns `started` if the child has
    /// exited.
    pub fn adopt(started: StartRecord) -> io::Result<Result<Self, StartRecord>> {
        match started.identity.open()? {
            Some(handle) => Ok(Ok(Self { started, adopted: true, handle })),
            None => Ok(Err(started)),
        }
    }

    pub fn pid(&self) -> u32 {
        self.started.identity.pid
    }

    pub fn signal(&self, signal: Signal) {
        // This fails only if the process has exited, which is detected elsewhere.
        let _ = kernel::signal_process(&self.handle, signal);
    }

    /// Waits for an adopted child to exit. Never returns for the shim's own child, whose exit
    /// arrives as SIGCHLD.
    pub async fn wait_if_adopted(&self) {
        if !self.adopted {
            pending::<()>().await;
        }
        while !has_exited(&self.handle) {
            sleep(ADOPTED_POLL_INTERVAL).await;
        }
    }

    pub fn running(&self) -> RunningService {
        RunningService {
            release: self.started.start.release,
            version: self.started.start.version.clone(),
            pid: self.pid(),
            run: self.started.run,
            running_for: self.started.age(),
            adopted: self.adopted,
        }
    }
}

impl StartRecord {
    /// Returns the time since the start. Valid only within the same boot.
    pub fn age(&self) -> Duration {
        since_boot().saturating_sub(self.at)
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

fn send_launch(mut stdin: ChildStdin, started: &StartRecord) -> io::Result<()> {
    let launch = LaunchMessage {
        entrance: started.containment.cgroup_procs_file(),
        start: started.start.clone(),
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
