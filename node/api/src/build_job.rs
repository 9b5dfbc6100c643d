//! Messages between a build job and the command that has submitted it. Both are baton, so scripts cannot rely on them.

use baton_base::id::{ChunkHash, NodeId, ServiceName, Version};
use baton_mesh::signed_header::SignedHeader;
use data_encoding::BASE64;
use serde::{Deserialize, Serialize};

use crate::exit::CommandError;

/// Random name of a job.
pub type JobId = u64;

/// Chunks that one [`BuildJobRequest::Offer`] may name.
pub const OFFERED_CHUNKS_MAX: usize = 1024;

/// Server that builds for a group.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct BuilderView {
    /// Id of the server.
    pub id: NodeId,
    /// Name of the server.
    pub name: String,
    /// Whether it is the one that was asked.
    pub is_here: bool,
}

/// Signed call to the server that builds, or its answer. The content is only for baton itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct BuildMessage {
    /// Content, in Base64.
    frame: String,
}

impl BuildMessage {
    /// Wraps a frame.
    pub fn from_frame(frame: &[u8]) -> Self {
        Self { frame: BASE64.encode(frame) }
    }

    /// Returns the frame. A malformed one is empty, and fails to decode.
    pub fn frame(&self) -> Vec<u8> {
        BASE64.decode(self.frame.as_bytes()).unwrap_or_default()
    }
}

/// Body of a [`BuildCall`](baton_rollout::cluster::build_request::SignedBuildRequest). Each can be repeated.
#[derive(Debug, Serialize, Deserialize)]
pub enum BuildJobRequest {
    /// Asks which of these chunks are missing.
    Offer(Vec<ChunkHash>),
    /// Stores chunks.
    Put(Vec<serde_bytes::ByteBuf>),
    /// Starts a job, or finds the same one.
    Submit(BuildSubmission),
    /// Asks for the state of a job, and its output from this offset on.
    Watch(JobId, u64),
    /// Gives a job the signature that it awaits.
    Sign(JobId, SignedHeader),
    /// Ends a job.
    Cancel(JobId),
}

/// Sources that a key wants to be built. It can name nothing on the server.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BuildSubmission {
    /// Chunks of the list of the files.
    pub list: Vec<ChunkHash>,
    /// Service, instead of the one in `baton.toml`.
    pub service: Option<ServiceName>,
    /// Version, instead of the one that the commit suggests.
    pub version: Option<Version>,
    /// Whether the build takes nothing from earlier ones.
    pub is_clean: bool,
    /// Whether the build runs although another rollout is under way.
    pub queues: bool,
}

/// Answer to a [`BuildJobRequest::Submit`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct SubmitResponse {
    /// Job that does the work.
    pub id: JobId,
    /// Whether an earlier command has started it.
    pub is_repeated: bool,
}

/// Answer to a [`BuildJobRequest::Watch`].
#[derive(Debug, Serialize, Deserialize)]
pub struct BuildJobProgress {
    /// New output.
    pub lines: Vec<BuildOutputLine>,
    /// Offset of the next line.
    pub next: u64,
    /// State after these lines.
    pub state: JobState,
}

/// Line of a job's output.
#[derive(Debug, Serialize, Deserialize)]
pub enum BuildOutputLine {
    /// For standard output, if a person reads it.
    Output(String),
    /// For standard error.
    Error(String),
}

/// State of a job.
#[derive(Debug, Serialize, Deserialize)]
pub enum JobState {
    /// The job works, or waits for its turn.
    Running,
    /// The key must sign this header.
    AwaitsSignature(SignedHeader),
    /// The job has started the rollout with this id. For a key on another machine, it has made the release with this id.
    Done(String),
    /// The job has failed, or was canceled.
    Failed(CommandError),
}
