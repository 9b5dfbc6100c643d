//! Messages between the daemon and a shim on `shim.sock`.
//!
//! A frame is its length (4 bytes, big-endian) and then a value in the format of
//! [`codec`](baton_base::codec), which begins with a version byte. A connection carries one request at a
//! time, each with one [`ShimResponse`]. After [`ShimRequest::Subscribe`] it carries only [`ShimEvent`]s. Newer daemons
//! talk to older shims, so the enums only grow at the end.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use baton_base::codec;
use baton_base::id::{GroupName, ReleaseId, Version};
use baton_base::limits::CONTROL_FRAME_BYTES_MAX;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// Lines of output that the report of an exit carries.
pub const LAST_LINES: usize = 50;

/// Lines that one [`ShimRequest::Tail`] may ask for.
pub const TAIL_LINES_MAX: u32 = 10_000;

/// Request of a daemon to a shim.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShimRequest {
    /// Starts the service. A second request with the same content does nothing.
    Start(Box<StartParams>),
    /// Ends the service: `signal` first, and after `grace` SIGKILL for all that is left.
    Stop {
        /// Number of the signal.
        signal: i32,
        /// Time that the service has to end.
        grace: Duration,
    },
    /// Asks for the status.
    Status,
    /// Answered with [`ShimResponse::Status`]. Then the connection carries [`ShimEvent`]s.
    Subscribe,
    /// Asks for the last lines that the service wrote, at most [`TAIL_LINES_MAX`].
    Tail {
        /// Number of lines.
        lines: u32,
    },
    /// Asks how many processes are left of a run that has ended. Only the shim of a job gets this.
    Strays,
}

/// Parameters of a start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartParams {
    /// Release, passed to the service as `BATON_RELEASE`.
    pub release: ReleaseId,
    /// Version of the release, passed as `BATON_VERSION`.
    pub version: Version,
    /// Group of the service, passed as `BATON_GROUP`.
    pub group: GroupName,
    /// Directory of the release. Links in its path are resolved before the start, so that the service never
    /// runs through `current`.
    pub tree: PathBuf,
    /// Program and its arguments. A relative program is one of the release's own files. A bare name that the
    /// release does not have is looked up in `PATH`.
    pub command: Vec<String>,
    /// Environment variables, on top of a small fixed set.
    pub env: BTreeMap<String, String>,
}

/// Answer of a shim.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShimResponse {
    /// The service is running.
    Started {
        /// Process id.
        pid: u32,
    },
    /// The service has ended, with all that it had started. `None` if it has never run.
    Stopped(Option<Box<ExitReport>>),
    /// Current status.
    Status(Box<ShimStatus>),
    /// Lines of output, the oldest first.
    Lines(Vec<String>),
    /// The request was refused, and nothing was done.
    Refused(ShimRejection),
    /// Number of the processes that are left.
    Strays(u32),
}

/// Event that a shim sends to its subscribers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShimEvent {
    /// The service has ended, by itself or on request.
    Exited(Box<ExitReport>),
}

/// Reason why a shim refuses a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ShimRejection {
    /// Another release is already running, or the same one with other parameters.
    #[error("release {} is running already, as process {pid}", .release.short())]
    AlreadyRunning {
        /// Release.
        release: ReleaseId,
        /// Process id.
        pid: u32,
    },
    /// The service was asked to end and has not ended yet.
    #[error("release {} has not ended yet: process {pid} is still there", .release.short())]
    StillEnding {
        /// Release.
        release: ReleaseId,
        /// Process id.
        pid: u32,
    },
    /// Killed processes are still there, because the kernel does not release them.
    #[error("{0} processes are still there after SIGKILL")]
    Unkillable(u32),
    /// The signal does not exist.
    #[error("{0} is not a signal")]
    BadSignal(i32),
    /// The service could not be started at all.
    #[error("cannot start: {0}")]
    CannotStart(String),
    /// The output could not be read.
    #[error("cannot read the output: {0}")]
    CannotRead(String),
    /// Too many requests wait for the end.
    #[error("too many requests wait")]
    Busy,
    /// There are processes of an earlier run that has no record. They may still serve, so nothing is started
    /// beside them. A stop ends them.
    #[error("{0} processes of an unrecorded run are still there, and must end first")]
    Strays(u32),
}

/// End of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProcessExit {
    /// Exited with this code.
    Code(i32),
    /// Ended by this signal.
    Signal(i32),
    /// Unknown, because the shim was not the parent of the process any more.
    Unknown,
}

impl std::fmt::Display for ProcessExit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Code(code) => write!(f, "exit code {code}"),
            Self::Signal(signal) => write!(f, "signal {signal}"),
            Self::Unknown => f.write_str("ended while its shim was away"),
        }
    }
}

/// Report on the end of a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExitReport {
    /// Release that was running.
    pub release: ReleaseId,
    /// Process id.
    pub pid: u32,
    /// Number of this start in the shim's directory, counted from 1.
    pub run: u64,
    /// How the first process ended.
    pub ended: ProcessExit,
    /// Whether the service had been asked to end.
    pub asked: bool,
    /// Time for which the service ran.
    pub ran_for: Duration,
    /// Last lines of output, the oldest first; at most [`LAST_LINES`].
    pub last_lines: Vec<String>,
}

/// Service that is running.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningService {
    /// Release that is running.
    pub release: ReleaseId,
    /// Version of the release.
    pub version: Version,
    /// Process id.
    pub pid: u32,
    /// Number of this start in the shim's directory, counted from 1.
    pub run: u64,
    /// Time since the start, on a clock that counts sleep.
    pub running_for: Duration,
    /// Whether another shim started the service and this one took it over.
    pub adopted: bool,
}

/// State of a shim's service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShimServiceState {
    /// Nothing was ever started.
    Idle,
    /// The service is running.
    Running(RunningService),
    /// The service was asked to end, or has ended and left processes that are being ended.
    Ending(RunningService),
    /// The service has ended.
    Exited(Box<ExitReport>),
}

/// Method to hold a service's processes together, so that all of them can be ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Containment {
    /// Cgroup of their own, which no process can leave.
    Cgroup(PathBuf),
    /// Descent and a mark in their environment, because no cgroup is available.
    ProcessTree {
        /// Reason why there is no cgroup.
        because: String,
    },
}

/// Status of a shim.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShimStatus {
    /// Process id of the shim.
    pub shim_pid: u32,
    /// Version of baton that the shim belongs to.
    pub shim_version: String,
    /// State of the service.
    pub state: ShimServiceState,
    /// How the service's processes are held together.
    pub containment: Containment,
}

/// Writes one frame.
///
/// # Errors
/// Errors of the writer, and `InvalidInput` for a frame larger than [`CONTROL_FRAME_BYTES_MAX`].
pub async fn write_frame<T: Serialize>(
    writer: &mut (impl AsyncWrite + Unpin),
    value: &T,
) -> io::Result<()> {
    let body = codec::encode(value);
    if body.len() > CONTROL_FRAME_BYTES_MAX {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "frame too large"));
    }
    let length = u32::try_from(body.len()).map_err(io::Error::other)?;
    let mut frame = Vec::with_capacity(4 + body.len());
    frame.extend_from_slice(&length.to_be_bytes());
    frame.extend_from_slice(&body);
    writer.write_all(&frame).await
}

/// Reads one frame.
///
/// # Errors
/// Errors of the reader, `UnexpectedEof` at its end, and `InvalidData` for a frame that is too large or
/// malformed.
pub async fn read_frame<T: DeserializeOwned>(
    reader: &mut (impl AsyncRead + Unpin),
) -> io::Result<T> {
    let length = reader.read_u32().await? as usize;
    if length > CONTROL_FRAME_BYTES_MAX {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "frame too large"));
    }
    let mut body = vec![0; length];
    reader.read_exact(&mut body).await?;
    codec::decode(&body).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}
