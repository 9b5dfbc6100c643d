//! First process of the service: how it is started, found again and signaled.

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

use super::containment::MARK;
use super::identity::{Identity, open_pidfd};
use super::launch::Launch;
use super::message::{Containment, Running, Start};
use super::output::Output;
use super::record::{Record, Started};

/// Interval for checking an adopted child. The kernel reports its end to its parent alone.
const ADOPTED_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct Child {
    pub started: Started,
    pub adopted: bool,
    handle: OwnedFd,
}

/// Parameters of a start.
pub(super) struct Launching<'a> {
    pub dir: &'a Path,
    pub start: Start,
    pub run: u64,
    pub containment: &'a Containment,
    pub output: &'a Output,
}

impl Child {
    pub fn spawn(launching: Launching<'_>) -> io::Result<Self> {
        let mut launcher = launcher(&launching)?.spawn()?;
        // From here on an early return closes the launcher's stdin, and the launcher ends by itself.
        let stdin = launcher.stdin.take().ok_or_else(|| io::Error::other("no stdin"))?;
        let identity = Identity::of(launcher.id())?;
        let handle = open_pidfd(launcher.id())?.ok_or_else(|| io::Error::other("gone at once"))?;
        let Launching { dir, start, run, containment, .. } = launching;
        let started =
            Started { start, run, identity, at: since_boot(), containment: containment.clone() };
        Record::Started(Box::new(started.clone())).write(dir)?;
        tell(stdin, &started)?;
        Ok(Self { started, adopted: false, handle })
    }

    /// Takes over the child of an earlier shim, if the child still lives.
    pub fn adopt(started: Started) -> io::Result<Result<Self, Started>> {
        match started.identity.open()? {
            Some(handle) => Ok(Ok(Self { started, adopted: true, handle })),
            None => Ok(Err(started)),
        }
    }

    pub fn pid(&self) -> u32 {
        self.started.identity.pid
    }

    pub fn signal(&self, signal: Signal) {
        // This fails only if the process has ended, which is noticed elsewhere.
        let _ = kernel::signal_process(&self.handle, signal);
    }

    /// Waits for the end of an adopted child. The end of the shim's own children is reported by SIGCHLD.
    pub async fn adopted_end(&self) {
        if !self.adopted {
            pending::<()>().await;
        }
        while !has_ended(&self.handle) {
            sleep(ADOPTED_INTERVAL).await;
        }
    }

    pub fn running(&self) -> Running {
        Running {
            release: self.started.start.release,
            version: self.started.start.version.clone(),
            pid: self.pid(),
            run: self.started.run,
            running_for: self.started.age(),
            adopted: self.adopted,
        }
    }
}

impl Started {
    /// Returns the time since a start in this boot.
    pub fn age(&self) -> Duration {
        since_boot().saturating_sub(self.at)
    }
}

fn launcher(launching: &Launching<'_>) -> io::Result<Command> {
    // The link leads to this very program, even after its file was replaced or deleted.
    let mut command = Command::new("/proc/self/exe");
    command.arg0("baton").args(["shim", "--launch"]).env_clear().stdin(Stdio::piped());
    command.env(MARK, launching.dir);
    command.stdout(launching.output.child_end()?).stderr(launching.output.child_end()?);
    Ok(command)
}

fn tell(mut stdin: ChildStdin, started: &Started) -> io::Result<()> {
    let launch = Launch { entrance: started.containment.entrance(), start: started.start.clone() };
    stdin.write_all(&codec::encode(&launch))
}

/// Returns whether the process has ended. Its handle can be read from then on.
fn has_ended(handle: &OwnedFd) -> bool {
    let mut asked = [PollFd::new(handle, PollFlags::IN)];
    poll(&mut asked, Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
}

fn since_boot() -> Duration {
    clock_gettime(kernel::SINCE_BOOT).try_into().unwrap_or_default()
}
