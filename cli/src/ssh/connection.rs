//! An ssh master connection that several `ssh` commands share, so that the user logs in only once.

use std::ffi::OsString;
use std::fs::{self};
use std::io::{self, BufRead as _, BufReader, IsTerminal as _, Read as _};
use std::net::SocketAddr;
use std::process::{Child, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use baton_api::exit::CommandError;
use baton_api::wait::{block_until, require};
use baton_files::access::{self, FileAccess};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use super::config::SshConfig;
use super::login::Login;
use super::shell::for_any_shell;
use super::sudo::{LOGIN_PROBE_SCRIPT, LoginProbe};
use super::{COMMON_OPTIONS, CONNECTION_FAILED_CODE, ssh, sudo_user};

/// Maximum number of bytes that the login shell's startup files may print.
const NOISE_BYTES_MAX: u64 = 1024 * 1024;

/// When a connection is lost, the master process exits at most this long after a command's `ssh`.
const MASTER_EXIT_TIMEOUT: Duration = Duration::from_secs(1);

const SOCKET_POLL_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 2_000_000 };

/// The `ssh` process that holds the connection. Its input is a pipe from this process, so it exits
/// when this process does.
#[derive(Debug)]
pub struct SshMaster {
    master: Mutex<Child>,
    /// Private directory for the control socket.
    directory: TempDir,
}

/// Returns whether a user would see a prompt.
pub fn can_prompt() -> bool {
    io::stderr().is_terminal()
}

impl SshMaster {
    /// Blocks until further sessions can start, or the login has ended in another way.
    pub fn await_login(&self) {
        let master = self.master.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(output) = &master.stdout else { return };
        let has_output = || {
            poll(&mut [PollFd::new(output, PollFlags::IN)], Some(&SOCKET_POLL_INTERVAL)) != Ok(0)
        };
        while !self.directory.path().join("socket").exists() && !has_output() {}
    }

    /// Blocks until the login has reported how it becomes root.
    pub fn read_probe(&self, login: &Login) -> Result<LoginProbe, CommandError> {
        let mut master = self.master.lock().unwrap_or_else(PoisonError::into_inner);
        let mut output = master
            .stdout
            .as_mut()
            .into_iter()
            .flat_map(|stdout| BufReader::new(stdout.take(NOISE_BYTES_MAX)).split(b'\n'));
        if let Some(probe) =
            output.find_map(|line| LoginProbe::parse_line(&String::from_utf8_lossy(&line.ok()?)))
        {
            return Ok(probe);
        }
        drop(output);
        drop(master.stdout.take());
        let code = master.wait().map_err(CommandError::error)?.code();
        let errors = fs::read_to_string(self.directory.path().join("errors")).unwrap_or_default();
        match code {
            Some(CONNECTION_FAILED_CODE) => {
                Err(CommandError::error(login.explain_failure(&errors)))
            }
            _ => Ok(LoginProbe::from_stderr(&errors)),
        }
    }

    /// Begins to log in. The user's ssh configuration decides about unknown host keys.
    pub fn start(login: &Login, config: &SshConfig) -> io::Result<Self> {
        // Not in `TMPDIR`, because a socket's path is limited to about 100 bytes.
        let directory = access::temporary_directory("/tmp", "baton-ssh-")?;
        let owner = sudo_user().and_then(|_| std::env::var("SUDO_UID").ok()?.parse().ok());
        std::os::unix::fs::chown(&directory, owner, None)?;
        let mut ssh = ssh();
        ssh.args(["-oControlMaster=yes", "-oControlPersist=no", "-oClearAllForwardings=yes", "-S"])
            .arg(directory.path().join("socket"));
        ssh.args((!can_prompt()).then_some("-oBatchMode=yes"))
            .args(COMMON_OPTIONS)
            .args(config.missing_timeouts())
            .args(login.options());
        ssh.args([
            "-T",
            "--",
            &login.destination,
            &for_any_shell(&format!("{LOGIN_PROBE_SCRIPT}exec cat")),
        ]);
        ssh.stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(FileAccess::Private.create_file(directory.path().join("errors"))?);
        Ok(Self { master: Mutex::new(ssh.spawn()?), directory })
    }

    /// Returns the options with which `ssh` uses this connection, and no other.
    pub fn options(&self) -> Vec<OsString> {
        let options = [
            "-oControlMaster=no",
            "-oClearAllForwardings=yes",
            "-oLogLevel=QUIET",
            "-oProxyCommand=false",
            "-S",
        ];
        options
            .map(OsString::from)
            .into_iter()
            .chain([self.directory.path().join("socket").into()])
            .collect()
    }

    /// Forwards a local port to an address on the server. Returns whether the port was free.
    pub fn forward(&self, local: SocketAddr, target: SocketAddr) -> bool {
        let mut ssh = ssh();
        ssh.args(["-F", "/dev/null", "-O", "forward", "-L", &format!("{local}:{target}"), "-S"])
            .arg(self.directory.path().join("socket"));
        ssh.arg("server").output().is_ok_and(|it| it.status.success())
    }

    pub fn has_closed(&self) -> bool {
        !matches!(self.master.lock().unwrap_or_else(PoisonError::into_inner).try_wait(), Ok(None))
    }

    /// Returns whether the connection has closed. Waits up to [`MASTER_EXIT_TIMEOUT`] for that.
    pub fn is_lost(&self) -> bool {
        block_until(MASTER_EXIT_TIMEOUT, || require(self.has_closed(), || ())).is_ok()
    }

    pub fn close(&self) {
        let mut master = self.master.lock().unwrap_or_else(PoisonError::into_inner);
        // On SIGTERM, `ssh` also stops its proxy command, and `runuser` forwards the signal. The
        // calls fail if the process has already exited.
        if matches!(master.try_wait(), Ok(None)) {
            let _ = kill_process(Pid::from_child(&master), Signal::TERM);
            let _ = master.wait();
        }
        let _ = baton_files::remove::tree(&self.directory);
    }
}

impl Drop for SshMaster {
    fn drop(&mut self) {
        self.close();
    }
}
