//! Handle of the daemon on a service. Asks the service's shim, and starts one if there is none.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use baton_base::backoff::Backoff;
use tokio::net::UnixStream;
use tokio::process::Command;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use super::SOCKET_FILE;
use super::message::{
    Containment, ExitReport, ShimEvent, ShimRejection, ShimRequest, ShimResponse, ShimStatus,
    StartParams, read_frame, write_frame,
};

/// Timeout for a shim to start and open its socket.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for an answer that needs no waiting.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Time that a shim gets, after the grace period, to kill a service and to report it.
const STOP_MARGIN: Duration = Duration::from_secs(15);

/// Pause between two attempts to reach a shim that starts.
const CONNECT_RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Pauses between attempts to subscribe.
const RESUBSCRIBE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), RESUBSCRIBE_DELAY_MAX);

/// Longest pause between two attempts to subscribe.
const RESUBSCRIBE_DELAY_MAX: Duration = Duration::from_secs(2);

/// Events that nobody has taken yet. The shim holds back the others.
const QUEUED_EVENTS_MAX: usize = 16;

/// Reason why a shim could not be asked, or did not do what was asked.
#[derive(Debug, thiserror::Error)]
pub enum ShimError {
    /// The shim could not be started.
    #[error("the shim of {dir} does not start: {cause}")]
    StartFailed {
        /// Directory of the shim.
        dir: String,
        /// Error that was seen.
        cause: String,
    },
    /// The connection failed or broke. Whether the request was carried out is unknown, and it can be sent
    /// again.
    #[error("the connection to the service's shim broke: {0}")]
    Disconnected(#[from] io::Error),
    /// The shim did not answer in time. Whether the request was carried out is unknown.
    #[error("the service's shim did not answer within {0:?}")]
    Timeout(Duration),
    /// The shim refused.
    #[error(transparent)]
    Rejected(#[from] ShimRejection),
    /// The shim sent an answer that does not fit the request.
    #[error("the service's shim sent an unexpected answer; it may be of another version of baton")]
    Unexpected,
}

/// Program that runs a shim. It passes the arguments after the word `shim` on to
/// [`shim::main`](super::shim::main).
#[derive(Clone, Debug)]
pub struct ShimCommand {
    /// Path of the program.
    pub program: PathBuf,
    /// Arguments between `--dir DIR --detach` and the end, such as `--process-tree`.
    pub options: Vec<OsString>,
}

impl Default for ShimCommand {
    /// Returns this very program, even if its file was replaced meanwhile.
    fn default() -> Self {
        Self { program: "/proc/self/exe".into(), options: Vec::new() }
    }
}

impl ShimCommand {
    /// Returns the program for the run of a job, whose further processes outlive the first one.
    pub(crate) fn for_jobs(&self) -> Self {
        Self {
            program: self.program.clone(),
            options: [&self.options[..], &["--spare-strays".into()]].concat(),
        }
    }
}

/// Event of a service or its shim, see [`ServiceHandle::events`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShimUpdate {
    /// The subscription has begun, now or again. The status includes what happened meanwhile.
    Connected(Box<ShimStatus>),
    /// The service has ended.
    Exited(Box<ExitReport>),
    /// The shim cannot be reached. Attempts go on.
    Disconnected(String),
}

/// Handle of a service on this host. Clones refer to the same service. The shim holds all state, so a handle
/// that is made after a restart of the daemon is as good as the one before.
#[derive(Clone, Debug)]
pub struct ServiceHandle {
    dir: PathBuf,
    shim: ShimCommand,
}

impl ServiceHandle {
    /// Returns a handle for the directory `dir`. Starts nothing yet.
    pub fn new(dir: impl Into<PathBuf>, shim: ShimCommand) -> Self {
        Self { dir: dir.into(), shim }
    }

    /// Returns the shim's directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Starts a shim if there is none. It adopts the child of an earlier shim.
    ///
    /// # Errors
    /// [`ShimError::StartFailed`]; [`ShimError::Timeout`] if the shim hangs.
    pub async fn ensure_shim(&self) -> Result<ShimStatus, ShimError> {
        drop(self.connect_or_start().await?);
        self.status().await
    }

    /// Starts the service, unless it is already running, and returns its process id.
    ///
    /// # Errors
    /// [`ShimRejection::AlreadyRunning`] when something else runs; all others of [`ShimError`].
    pub async fn start(&self, start: StartParams) -> Result<u32, ShimError> {
        match self.send_request(&ShimRequest::Start(Box::new(start)), RESPONSE_TIMEOUT).await? {
            ShimResponse::Started { pid } => Ok(pid),
            other => Err(response_error(other)),
        }
    }

    /// Ends the service with all that it started, and returns when nothing is left. Sends `signal` first (15 is
    /// SIGTERM), and SIGKILL after `grace`. `None` if it has never run.
    ///
    /// # Errors
    /// See [`ShimError`].
    pub async fn stop(
        &self,
        signal: i32,
        grace: Duration,
    ) -> Result<Option<Box<ExitReport>>, ShimError> {
        let request = ShimRequest::Stop { signal, grace };
        match self.send_request(&request, grace.saturating_add(STOP_MARGIN)).await? {
            ShimResponse::Stopped(exited) => Ok(exited),
            other => Err(response_error(other)),
        }
    }

    /// Returns the status.
    ///
    /// # Errors
    /// See [`ShimError`].
    pub async fn status(&self) -> Result<ShimStatus, ShimError> {
        match self.send_request(&ShimRequest::Status, RESPONSE_TIMEOUT).await? {
            ShimResponse::Status(status) => Ok(*status),
            other => Err(response_error(other)),
        }
    }

    /// Returns the number of the processes that are left of a run that has ended.
    pub(crate) async fn stray_count(&self) -> Result<u32, ShimError> {
        match self.send_request(&ShimRequest::Strays, RESPONSE_TIMEOUT).await? {
            ShimResponse::Strays(count) => Ok(count),
            other => Err(response_error(other)),
        }
    }

    /// Returns the last lines that the service wrote, the oldest first.
    ///
    /// # Errors
    /// See [`ShimError`].
    pub async fn tail(&self, lines: u32) -> Result<Vec<String>, ShimError> {
        match self.send_request(&ShimRequest::Tail { lines }, RESPONSE_TIMEOUT).await? {
            ShimResponse::Lines(lines) => Ok(lines),
            other => Err(response_error(other)),
        }
    }

    /// Returns the events of the service until the receiver is dropped. A shim that is gone is started again.
    pub fn events(&self) -> mpsc::Receiver<ShimUpdate> {
        let (events, receiver) = mpsc::channel(QUEUED_EVENTS_MAX);
        let handle = self.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = handle.follow(&events) => {}
                () = events.closed() => {}
            }
        });
        receiver
    }

    async fn follow(&self, events: &mpsc::Sender<ShimUpdate>) {
        let mut backoff = RESUBSCRIBE_BACKOFF;
        loop {
            let started = Instant::now();
            let Err(lost) = self.subscribe(events).await else { return };
            if events.send(ShimUpdate::Disconnected(lost.to_string())).await.is_err() {
                return;
            }
            // A subscription that held for a while deserves a quick attempt.
            if started.elapsed() > RESUBSCRIBE_DELAY_MAX {
                backoff.reset();
            }
            sleep(backoff.fail()).await;
        }
    }

    async fn subscribe(&self, events: &mpsc::Sender<ShimUpdate>) -> Result<(), ShimError> {
        let mut stream = self.connect_or_start().await?;
        let response = exchange(&mut stream, &ShimRequest::Subscribe, RESPONSE_TIMEOUT).await?;
        let ShimResponse::Status(status) = response else { return Err(response_error(response)) };
        if let Containment::ProcessTree { because } = &status.containment {
            tracing::warn!(dir = %self.dir.display(), because, "no cgroup: a service's processes are held by descent only");
        }
        let mut next = ShimUpdate::Connected(status);
        while events.send(next).await.is_ok() {
            let ShimEvent::Exited(exited) = read_frame(&mut stream).await?;
            next = ShimUpdate::Exited(exited);
        }
        Ok(())
    }

    async fn send_request(
        &self,
        request: &ShimRequest,
        time_limit: Duration,
    ) -> Result<ShimResponse, ShimError> {
        let mut stream = self.connect_or_start().await?;
        exchange(&mut stream, request, time_limit).await
    }

    async fn connect_or_start(&self) -> Result<UnixStream, ShimError> {
        if let Ok(stream) = connect(&self.dir).await {
            return Ok(stream);
        }
        self.spawn_shim().await?;
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            match connect(&self.dir).await {
                Ok(stream) => return Ok(stream),
                Err(error) if Instant::now() >= deadline => return Err(self.start_error(error)),
                Err(_) => sleep(CONNECT_RETRY_INTERVAL).await,
            }
        }
    }

    async fn spawn_shim(&self) -> Result<(), ShimError> {
        let mut command = Command::new(&self.shim.program);
        command.arg("shim").arg("--dir").arg(&self.dir).arg("--detach").args(&self.shim.options);
        command.stdin(Stdio::null()).kill_on_drop(true);
        let output = timeout(START_TIMEOUT, command.output())
            .await
            .map_err(|_| ShimError::Timeout(START_TIMEOUT))?
            .map_err(|error| self.start_error(error))?;
        if output.status.success() {
            return Ok(());
        }
        Err(self.start_error(String::from_utf8_lossy(&output.stderr).trim()))
    }

    fn start_error(&self, cause: impl ToString) -> ShimError {
        ShimError::StartFailed { dir: self.dir.display().to_string(), cause: cause.to_string() }
    }
}

/// Connects by way of the directory's descriptor, because the path of a socket is limited to 107 bytes.
async fn connect(dir: &Path) -> io::Result<UnixStream> {
    let handle = File::open(dir)?;
    let path = format!("/proc/self/fd/{}/{SOCKET_FILE}", handle.as_raw_fd());
    UnixStream::connect(path).await
}

async fn exchange(
    stream: &mut UnixStream,
    request: &ShimRequest,
    time_limit: Duration,
) -> Result<ShimResponse, ShimError> {
    let exchange = async {
        write_frame(stream, request).await?;
        read_frame(stream).await
    };
    Ok(timeout(time_limit, exchange).await.map_err(|_| ShimError::Timeout(time_limit))??)
}

fn response_error(response: ShimResponse) -> ShimError {
    match response {
        ShimResponse::Refused(refusal) => refusal.into(),
        _ => ShimError::Unexpected,
    }
}
