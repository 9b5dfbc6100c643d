//! Protocol between a build job on a server and the command that submitted it. It is internal to
//! baton, so scripts cannot rely on it.

use baton_base::id::{ChunkHash, NodeId, ServiceName, Version};
use baton_mesh::signed_header::SignedHeader;
use data_encoding::BASE64;
use serde::{Deserialize, Serialize};

use crate::exit::CommandError;

/// Id of a build job, chosen at random.
pub type JobId = u64;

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
    pub fn from_frame(frame: &[u8]) -> Self {
        Self { frame: BASE64.encode(frame) }
    }

    /// Returns the frame. Malformed Base64 yields an empty frame, which then fails to decode.
    pub fn frame(&self) -> Vec<u8> {
        BASE64.decode(self.frame.as_bytes()).unwrap_or_default()
    }
}

/// Body of a [`SignedBuildRequest`](baton_rollout::release::build_request::SignedBuildRequest).
/// Every request is safe to retry.
#[derive(Debug, Serialize, Deserialize)]
pub enum BuildJobRequest {
    /// The first call of an outdated client. It and the next variant keep the numbers of the others.
    Offer(Vec<ChunkHash>),
    Unused,
    /// Starts a job, or returns the existing job for an identical submission.
    Submit(BuildSubmission),
    /// Asks for the state of a job, and its output from this offset on.
    Watch(JobId, u64),
    /// Gives a job the signature that it awaits.
    Sign(JobId, SignedHeader),
    Cancel(JobId),
    /// Holds an encoded [`UploadRequest`](crate::upload::UploadRequest).
    Upload(#[serde(with = "serde_bytes")] Vec<u8>),
}

/// Sources that the holder of a signing key wants built. A submission cannot refer to any path on
/// the server.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BuildSubmission {
    /// Chunks that hold the file list.
    pub list: Vec<ChunkHash>,
    /// Overrides the service in `baton.toml`.
    pub service: Option<ServiceName>,
    /// Overrides the version that is derived from the commit.
    pub version: Option<Version>,
    /// Whether the build reuses nothing from earlier builds.
    pub is_clean: bool,
    /// Whether to build even though another rollout is in progress.
    pub queues: bool,
}

/// Response to a [`BuildJobRequest::Submit`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct SubmitResponse {
    pub id: JobId,
    /// Whether an earlier command had already started this job.
    pub is_repeated: bool,
}

/// Response to a [`BuildJobRequest::Watch`].
#[derive(Debug, Serialize, Deserialize)]
pub struct BuildJobProgress {
    /// New output.
    pub lines: Vec<BuildOutputLine>,
    /// Offset of the next line.
    pub next: u64,
    /// State after these lines.
    pub state: JobState,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum BuildOutputLine {
    /// For standard output, unless the command prints JSON.
    Output(String),
    /// For standard error.
    Error(String),
}

#[derive(Debug, Serialize, Deserialize)]
pub enum JobState {
    /// The job is running or queued.
    Running,
    /// The submitter must sign this header.
    AwaitsSignature(SignedHeader),
    /// Holds the id of the rollout that the job started. If the signing key is on another machine,
    /// holds the id of the new release instead.
    Done(String),
    /// The job has failed, or was canceled.
    Failed(CommandError),
}
