//! Protocol between the daemon and a shim (the small process that owns a service) on `shim.sock`.
//!
//! A frame is a 4-byte big-endian length, followed by a value encoded with
//! [`codec`](baton_base::codec), which starts with a version byte. A connection carries one request
//! at a time, each with one [`ShimResponse`]. After [`ShimRequest::Subscribe`], it carries only
//! [`ShimEvent`]s. Newer daemons talk to older shims, so add enum variants only at the end.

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

/// Number of output lines in an exit report.
pub const LAST_LINES: usize = 50;

/// Lines that one [`ShimRequest::Tail`] may ask for.
pub const TAIL_LINES_MAX: u32 = 10_000;

/// Request from the daemon to a shim.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShimRequest {
    /// Starts the service. Repeating an identical request does nothing.
    Start(Box<StartParams>),
    /// Stops the service: sends `signal`, and after `grace` sends SIGKILL to all remaining
    /// processes.
    Stop {
        signal: i32,
        grace: Duration,
    },
    Status,
    /// Answered with [`ShimResponse::Status`]. Then the connection carries [`ShimEvent`]s.
    Subscribe,
    /// Asks for the last lines that the service wrote, at most [`TAIL_LINES_MAX`].
    Tail {
        lines: u32,
    },
    /// Asks how many processes remain from a finished run. Sent only to a job's shim.
    Strays,
}

/// Parameters for starting a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartParams {
    /// Release, passed to the service as `BATON_RELEASE`.
    pub release: ReleaseId,
    /// Version of the release, passed as `BATON_VERSION`.
    pub version: Version,
    /// Group of the service, passed as `BATON_GROUP`.
    pub group: GroupName,
    /// The release's directory. Symlinks in this path are resolved before the start, so that the
    /// service never runs through `current`.
    pub tree: PathBuf,
    /// Executable and arguments. A relative path refers to the release's files. A bare name that
    /// the release lacks is looked up in `PATH`.
    pub command: Vec<String>,
    /// Environment variables, on top of a small fixed set.
    pub env: BTreeMap<String, String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShimResponse {
    /// The service is running.
    Started {
        pid: u32,
    },
    /// The service and every process that it started have exited. `None` if it never ran.
    Stopped(Option<Box<ExitReport>>),
    Status(Box<ShimStatus>),
    /// Lines of output, the oldest first.
    Lines(Vec<String>),
    /// The request was rejected, and had no effect.
    Refused(ShimRejection),
    /// Number of processes that remain from a finished run.
    Strays(u32),
}

/// Event that a shim sends to its subscribers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShimEvent {
    /// The service has ended, by itself or on request.
    Exited(Box<ExitReport>),
}

/// Reason why a shim rejects a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ShimRejection {
    /// Another release is already running, or the same one with other parameters.
    #[error("release {} is running already, as process {pid}", .release.short())]
    AlreadyRunning { release: ReleaseId, pid: u32 },
    /// The service was asked to stop, and has not exited yet.
    #[error("release {} has not ended yet: process {pid} is still there", .release.short())]
    StillEnding { release: ReleaseId, pid: u32 },
    /// This many processes survived SIGKILL, because they are stuck in the kernel.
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
    /// Too many stop requests are already waiting.
    #[error("too many requests wait")]
    Busy,
    /// This many processes remain from an earlier run that has no record. They may still be
    /// serving, so nothing new starts until a stop request kills them.
    #[error("{0} processes of an unrecorded run are still there, and must end first")]
    Strays(u32),
}

/// How a process exited.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
pub enum ProcessExit {
    /// Exited with this code.
    #[display("exit code {_0}")]
    Code(i32),
    /// Killed by this signal.
    #[display("signal {_0}")]
    Signal(i32),
    /// The shim had adopted the process, and only the parent learns the exit status.
    #[display("ended while its shim was away")]
    Unknown,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExitReport {
    pub release: ReleaseId,
    pub pid: u32,
    /// Sequence number of this start in the shim's directory, counted from 1.
    pub run: u64,
    /// How the main process exited.
    #[serde(rename = "ended")]
    pub exit: ProcessExit,
    /// Whether a stop had been requested.
    #[serde(rename = "asked")]
    pub was_stop_requested: bool,
    pub ran_for: Duration,
    /// Last lines of output, the oldest first; at most [`LAST_LINES`].
    pub last_lines: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningService {
    pub release: ReleaseId,
    pub version: Version,
    pub pid: u32,
    /// Sequence number of this start in the shim's directory, counted from 1.
    pub run: u64,
    /// Time since the start, including time that the host was suspended.
    pub running_for: Duration,
    /// Whether this shim adopted the service from an earlier shim.
    pub adopted: bool,
}

/// State of a shim's service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShimServiceState {
    /// Nothing was ever started.
    Idle,
    Running(RunningService),
    /// The service was asked to stop, or its main process exited and the remaining ones are being
    /// stopped.
    Ending(RunningService),
    Exited(Box<ExitReport>),
}

/// How a shim tracks a service's processes, so that it can kill all of them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Containment {
    /// A dedicated cgroup, which no process can leave.
    Cgroup(PathBuf),
    /// Ancestry and a marker in the environment, because no cgroup is available.
    ProcessTree {
        /// Reason why there is no cgroup.
        #[serde(rename = "because")]
        reason: String,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShimStatus {
    pub shim_pid: u32,
    /// Version of baton that the shim belongs to.
    pub shim_version: String,
    pub state: ShimServiceState,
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
/// Errors of the reader, `UnexpectedEof` at its end, and `InvalidData` for a frame that is too
/// large or malformed.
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
