//! The daemon's client for a shim, the small process that owns a service and outlives the daemon.
//! Sends requests to a service's shim, and starts the shim if none is running.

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

/// Timeout for requests that the shim can answer immediately.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Extra time after the grace period for the shim to kill the service and respond.
const STOP_MARGIN: Duration = Duration::from_secs(15);

const CONNECT_RETRY_INTERVAL: Duration = Duration::from_millis(20);

const RESUBSCRIBE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), RESUBSCRIBE_DELAY_MAX);

const RESUBSCRIBE_DELAY_MAX: Duration = Duration::from_secs(2);

/// Capacity of the event channel. The shim holds back further events.
const QUEUED_EVENTS_MAX: usize = 16;

/// Failure of a request to a shim.
#[derive(Debug, thiserror::Error)]
pub enum ShimError {
    /// The shim could not be started.
    #[error("the shim of {dir} does not start: {cause}")]
    StartFailed { dir: String, cause: String },
    /// The connection failed or broke. Whether the request was carried out is unknown, and it can
    /// be sent again.
    #[error("the connection to the service's shim broke: {0}")]
    Disconnected(#[from] io::Error),
    /// The shim did not answer in time. Whether the request was carried out is unknown.
    #[error("the service's shim did not answer within {0:?}")]
    Timeout(Duration),
    #[error(transparent)]
    Rejected(#[from] ShimRejection),
    /// The response does not match the request.
    #[error("the service's shim sent an unexpected answer; it may be of another version of baton")]
    Unexpected,
}

/// Binary that runs a shim. It must pass the arguments after `shim` to
/// [`shim::main`](super::shim::main).
#[derive(Clone, Debug)]
pub struct ShimCommand {
    pub program: PathBuf,
    /// Extra arguments after `--dir DIR --detach`, such as `--process-tree`.
    pub options: Vec<OsString>,
}

impl Default for ShimCommand {
    /// Uses the running binary, even if its file has been replaced.
    fn default() -> Self {
        Self { program: "/proc/self/exe".into(), options: Vec::new() }
    }
}

impl ShimCommand {
    /// Returns the command for a job's shim, which lets other processes outlive the main one.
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
    /// The subscription started or resumed. The status reflects any events that were missed.
    Connected(Box<ShimStatus>),
    /// The service has ended.
    Exited(Box<ExitReport>),
    /// The shim is unreachable. The handle keeps reconnecting.
    Disconnected(String),
}

/// Handle to a service on this host. Clones refer to the same service. The shim holds all state, so
/// a handle created after a daemon restart works just as well.
#[derive(Clone, Debug)]
pub struct ServiceHandle {
    dir: PathBuf,
    shim: ShimCommand,
}

impl ServiceHandle {
    /// Does not start anything yet.
    pub fn new(dir: impl Into<PathBuf>, shim: ShimCommand) -> Self {
        Self { dir: dir.into(), shim }
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Starts a shim if none is running. A new shim adopts the child of an earlier one.
    ///
    /// # Errors
    /// [`ShimError::StartFailed`], or [`ShimError::Timeout`] if the shim hangs.
    pub async fn ensure_shim(&self) -> Result<ShimStatus, ShimError> {
        drop(self.connect_or_start().await?);
        self.status().await
    }

    /// Starts the service unless it is already running, and returns its process id.
    ///
    /// # Errors
    /// [`ShimRejection::AlreadyRunning`] if it runs with another release or other parameters.
    pub async fn start(&self, start: StartParams) -> Result<u32, ShimError> {
        match self.send_request(&ShimRequest::Start(Box::new(start)), RESPONSE_TIMEOUT).await? {
            ShimResponse::Started { pid } => Ok(pid),
            other => Err(response_error(other)),
        }
    }

    /// Stops the service and every process that it started, and returns once all have exited. Sends
    /// `signal` first (15 is SIGTERM), and SIGKILL after `grace`. Returns `None` if the service
    /// never ran.
    pub async fn stop(
        &self,
        signal: i32,
        grace: Duration,
    ) -> Result<Option<Box<ExitReport>>, ShimError> {
        let request = ShimRequest::Stop { signal, grace };
        match self.send_request(&request, grace.saturating_add(STOP_MARGIN)).await? {
            ShimResponse::Stopped(exit_report) => Ok(exit_report),
            other => Err(response_error(other)),
        }
    }

    pub async fn status(&self) -> Result<ShimStatus, ShimError> {
        match self.send_request(&ShimRequest::Status, RESPONSE_TIMEOUT).await? {
            ShimResponse::Status(status) => Ok(*status),
            other => Err(response_error(other)),
        }
    }

    /// Returns how many processes remain from a finished run.
    pub(crate) async fn stray_count(&self) -> Result<u32, ShimError> {
        match self.send_request(&ShimRequest::Strays, RESPONSE_TIMEOUT).await? {
            ShimResponse::Strays(count) => Ok(count),
            other => Err(response_error(other)),
        }
    }

    /// Returns the service's last lines of output, oldest first.
    pub async fn tail(&self, lines: u32) -> Result<Vec<String>, ShimError> {
        match self.send_request(&ShimRequest::Tail { lines }, RESPONSE_TIMEOUT).await? {
            ShimResponse::Lines(lines) => Ok(lines),
            other => Err(response_error(other)),
        }
    }

    /// Streams the service's events until the receiver is dropped. Restarts the shim if it is gone.
    pub fn events(&self) -> mpsc::Receiver<ShimUpdate> {
        let (events, receiver) = mpsc::channel(QUEUED_EVENTS_MAX);
        let handle = self.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = handle.forward_events(&events) => {}
                () = events.closed() => {}
            }
        });
        receiver
    }

    async fn forward_events(&self, events: &mpsc::Sender<ShimUpdate>) {
        let mut backoff = RESUBSCRIBE_BACKOFF;
        loop {
            let started = Instant::now();
            let Err(error) = self.subscribe(events).await else { return };
            if events.send(ShimUpdate::Disconnected(error.to_string())).await.is_err() {
                return;
            }
            // After a long-lived subscription, reconnect quickly.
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
        if let Containment::ProcessTree { reason: because } = &status.containment {
            tracing::warn!(dir = %self.dir.display(), because, "no cgroup: a service's processes are held by descent only");
        }
        let mut update = ShimUpdate::Connected(status);
        while events.send(update).await.is_ok() {
            let ShimEvent::Exited(exit_report) = read_frame(&mut stream).await?;
            update = ShimUpdate::Exited(exit_report);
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

/// Connects through the directory's descriptor, because a socket path is limited to 107 bytes.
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
        ShimResponse::Refused(rejection) => rejection.into(),
        _ => ShimError::Unexpected,
    }
}
