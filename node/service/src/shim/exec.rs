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
    Containment, Event, Exited, Refusal, Request, Response, Start, Status, read_frame, write_frame,
};

/// Timeout for a shim to start and open its socket.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for an answer that needs no waiting.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Time that a shim gets, after the grace period, to kill a service and to report it.
const STOP_MARGIN: Duration = Duration::from_secs(15);

/// Pause between two attempts to reach a shim that starts.
const LOOK_INTERVAL: Duration = Duration::from_millis(20);

/// Pauses between attempts to subscribe.
const RESUBSCRIBE: Backoff = Backoff::new(Duration::from_millis(20), RESUBSCRIBE_MAX);

/// Longest pause between two attempts to subscribe.
const RESUBSCRIBE_MAX: Duration = Duration::from_secs(2);

/// Events that nobody has taken yet. The shim holds back the others.
const NEWS_MAX: usize = 16;

/// Reason why a shim could not be asked, or did not do what was asked.
#[derive(Debug, thiserror::Error)]
pub enum ExecError {
    /// The shim could not be started.
    #[error("the shim of {dir} does not start: {cause}")]
    NoShim {
        /// Directory of the shim.
        dir: String,
        /// Error that was seen.
        cause: String,
    },
    /// The connection failed or broke. Whether the request was carried out is unknown, and it can be sent
    /// again.
    #[error("the connection to the service's shim broke: {0}")]
    Lost(#[from] io::Error),
    /// The shim did not answer in time. Whether the request was carried out is unknown.
    #[error("the service's shim did not answer within {0:?}")]
    Timeout(Duration),
    /// The shim refused.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The shim sent an answer that does not fit the request.
    #[error("the service's shim sent an unexpected answer; it may be of another version of baton")]
    Unexpected,
}

/// Program that runs a shim. It passes the arguments after the word `shim` on to
/// [`shim::main`](super::shim::main).
#[derive(Clone, Debug)]
pub struct ShimProgram {
    /// Path of the program.
    pub program: PathBuf,
    /// Arguments between `--dir DIR --detach` and the end, such as `--process-tree`.
    pub options: Vec<OsString>,
}

impl Default for ShimProgram {
    /// Returns this very program, even if its file was replaced meanwhile.
    fn default() -> Self {
        Self { program: "/proc/self/exe".into(), options: Vec::new() }
    }
}

impl ShimProgram {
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
pub enum News {
    /// The subscription has begun, now or again. The status includes what happened meanwhile.
    Connected(Box<Status>),
    /// The service has ended.
    Exited(Box<Exited>),
    /// The shim cannot be reached. Attempts go on.
    Lost(String),
}

/// Handle of a service on this host. Clones refer to the same service. The shim holds all state, so a handle
/// that is made after a restart of the daemon is as good as the one before.
#[derive(Clone, Debug)]
pub struct ServiceHandle {
    dir: PathBuf,
    shim: ShimProgram,
}

impl ServiceHandle {
    /// Returns a handle for the directory `dir`. Starts nothing yet.
    pub fn new(dir: impl Into<PathBuf>, shim: ShimProgram) -> Self {
        Self { dir: dir.into(), shim }
    }

    /// Returns the shim's directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Starts a shim if there is none. It adopts the child of an earlier shim.
    ///
    /// # Errors
    /// [`ExecError::NoShim`]; [`ExecError::Timeout`] if the shim hangs.
    pub async fn ensure_shim(&self) -> Result<Status, ExecError> {
        drop(self.connect_or_start().await?);
        self.status().await
    }

    /// Starts the service, unless it is already running, and returns its process id.
    ///
    /// # Errors
    /// [`Refusal::AlreadyRunning`] when something else runs; all others of [`ExecError`].
    pub async fn start(&self, start: Start) -> Result<u32, ExecError> {
        match self.ask(&Request::Start(Box::new(start)), ANSWER_TIMEOUT).await? {
            Response::Started { pid } => Ok(pid),
            other => Err(refused(other)),
        }
    }

    /// Ends the service with all that it started, and returns when nothing is left. Sends `signal` first (15 is
    /// SIGTERM), and SIGKILL after `grace`. `None` if it has never run.
    ///
    /// # Errors
    /// See [`ExecError`].
    pub async fn stop(
        &self,
        signal: i32,
        grace: Duration,
    ) -> Result<Option<Box<Exited>>, ExecError> {
        let request = Request::Stop { signal, grace };
        match self.ask(&request, grace.saturating_add(STOP_MARGIN)).await? {
            Response::Stopped(exited) => Ok(exited),
            other => Err(refused(other)),
        }
    }

    /// Returns the status.
    ///
    /// # Errors
    /// See [`ExecError`].
    pub async fn status(&self) -> Result<Status, ExecError> {
        match self.ask(&Request::Status, ANSWER_TIMEOUT).await? {
            Response::Status(status) => Ok(*status),
            other => Err(refused(other)),
        }
    }

    /// Returns the number of the processes that are left of a run that has ended.
    pub(crate) async fn strays(&self) -> Result<u32, ExecError> {
        match self.ask(&Request::Strays, ANSWER_TIMEOUT).await? {
            Response::Strays(count) => Ok(count),
            other => Err(refused(other)),
        }
    }

    /// Returns the last lines that the service wrote, the oldest first.
    ///
    /// # Errors
    /// See [`ExecError`].
    pub async fn tail(&self, lines: u32) -> Result<Vec<String>, ExecError> {
        match self.ask(&Request::Tail { lines }, ANSWER_TIMEOUT).await? {
            Response::Lines(lines) => Ok(lines),
            other => Err(refused(other)),
        }
    }

    /// Returns the events of the service until the receiver is dropped. A shim that is gone is started again.
    pub fn events(&self) -> mpsc::Receiver<News> {
        let (news, receiver) = mpsc::channel(NEWS_MAX);
        let handle = self.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = handle.follow(&news) => {}
                () = news.closed() => {}
            }
        });
        receiver
    }

    async fn follow(&self, news: &mpsc::Sender<News>) {
        let mut backoff = RESUBSCRIBE;
        loop {
            let begun = Instant::now();
            let Err(lost) = self.subscribe(news).await else { return };
            if news.send(News::Lost(lost.to_string())).await.is_err() {
                return;
            }
            // A subscription that held for a while deserves a quick attempt.
            if begun.elapsed() > RESUBSCRIBE_MAX {
                backoff.reset();
            }
            sleep(backoff.fail()).await;
        }
    }

    async fn subscribe(&self, news: &mpsc::Sender<News>) -> Result<(), ExecError> {
        let mut stream = self.connect_or_start().await?;
        let answer = exchange(&mut stream, &Request::Subscribe, ANSWER_TIMEOUT).await?;
        let Response::Status(status) = answer else { return Err(refused(answer)) };
        if let Containment::ProcessTree { because } = &status.containment {
            tracing::warn!(dir = %self.dir.display(), because, "no cgroup: a service's processes are held by descent only");
        }
        let mut next = News::Connected(status);
        while news.send(next).await.is_ok() {
            let Event::Exited(exited) = read_frame(&mut stream).await?;
            next = News::Exited(exited);
        }
        Ok(())
    }

    async fn ask(&self, request: &Request, within: Duration) -> Result<Response, ExecError> {
        let mut stream = self.connect_or_start().await?;
        exchange(&mut stream, request, within).await
    }

    async fn connect_or_start(&self) -> Result<UnixStream, ExecError> {
        if let Ok(stream) = connect(&self.dir).await {
            return Ok(stream);
        }
        self.spawn_shim().await?;
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            match connect(&self.dir).await {
                Ok(stream) => return Ok(stream),
                Err(error) if Instant::now() >= deadline => return Err(self.no_shim(error)),
                Err(_) => sleep(LOOK_INTERVAL).await,
            }
        }
    }

    async fn spawn_shim(&self) -> Result<(), ExecError> {
        let mut command = Command::new(&self.shim.program);
        command.arg("shim").arg("--dir").arg(&self.dir).arg("--detach").args(&self.shim.options);
        command.stdin(Stdio::null()).kill_on_drop(true);
        let output = timeout(START_TIMEOUT, command.output())
            .await
            .map_err(|_| ExecError::Timeout(START_TIMEOUT))?
            .map_err(|error| self.no_shim(error))?;
        if output.status.success() {
            return Ok(());
        }
        Err(self.no_shim(String::from_utf8_lossy(&output.stderr).trim()))
    }

    fn no_shim(&self, cause: impl ToString) -> ExecError {
        ExecError::NoShim { dir: self.dir.display().to_string(), cause: cause.to_string() }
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
    request: &Request,
    within: Duration,
) -> Result<Response, ExecError> {
    let exchange = async {
        write_frame(stream, request).await?;
        read_frame(stream).await
    };
    Ok(timeout(within, exchange).await.map_err(|_| ExecError::Timeout(within))??)
}

fn refused(response: Response) -> ExecError {
    match response {
        Response::Refused(refusal) => refusal.into(),
        _ => ExecError::Unexpected,
    }
}
