//! Messages of an upload, for all its transports. They are internal to baton, so scripts cannot rely
//! on them. The crate `baton-upload` describes the protocol.

use baton_base::id::{ChunkHash, ReleaseId};
use baton_base::limits::CHUNK_BYTES_MAX;
use baton_mesh::chunk::ChunkRef;
use baton_mesh::compression::Encoding;
use baton_mesh::patch::{RangePatch, SignatureRequest};
use baton_mesh::swarm::Bitmap;
use data_encoding::BASE64;
use serde::{Deserialize, Serialize};

use crate::exit::CommandError;
use crate::view::SeedResult;

/// Maximum size of an encoded request: the largest chunk, and what surrounds it.
pub const REQUEST_BYTES_MAX: usize = CHUNK_BYTES_MAX + 64 * 1024;

/// A client that can make patches appends this to the chunks of its `Begin`. A server of the previous release
/// only reports it as missing, whereas it would refuse a new request.
pub const ASKS_FOR_BASE: ChunkRef = ChunkRef { hash: ChunkHash([0; 32]), len: 0 };

/// Every request is safe to repeat. A `Vec<ChunkRef>` has the chunks that hold the upload's list of files.
#[derive(Debug, Serialize, Deserialize)]
pub enum UploadRequest {
    /// Asks which chunks of the list itself are missing.
    Begin(Vec<ChunkRef>),
    /// Carries chunks. It gets no response of its own, so the client never waits between two.
    Put {
        /// Plain length of each chunk.
        lens: Vec<u32>,
        encoding: Encoding,
        /// The chunks one after the other, in this encoding.
        #[serde(with = "serde_bytes")]
        payload: Vec<u8>,
    },
    /// Asks which chunks of the listed files are missing.
    Offer(Vec<ChunkRef>),
    /// Ends the upload. A signed release then enters the mesh.
    Finish(Vec<ChunkRef>),
    /// Like `Offer`, and also asks for a base.
    OfferWithBase(Vec<ChunkRef>),
    /// Asks for the signatures of a base.
    Sign(ChunkHash, SignatureRequest),
    /// Like `Put`. If the patch fails, the response is `Incomplete`, and the following requests are dropped.
    Patch { lens: Vec<u32>, base: ChunkHash, patch: RangePatch },
}

/// Chunks that the server has, and that an upload probably replaces.
#[derive(Debug, Serialize, Deserialize)]
pub struct UploadBase {
    /// Name by which later requests refer to this list.
    pub id: ChunkHash,
    /// The first bytes of each chunk's hash, and its length. There may be thousands, so they are encoded.
    pub chunks: Base64Bytes,
}

/// Bytes in a response, which travels as JSON.
#[derive(Debug, Serialize, Deserialize)]
pub struct Base64Bytes(String);

impl Base64Bytes {
    pub fn new(bytes: &[u8]) -> Self {
        Self(BASE64.encode(bytes))
    }

    pub fn decode(&self) -> Result<Vec<u8>, CommandError> {
        BASE64.decode(self.0.as_bytes()).map_err(CommandError::error)
    }
}

/// Response to an upload. The content is only for baton itself.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema), schemars(with = "serde_json::Value"))]
pub enum UploadResponse {
    Missing(Bitmap),
    /// The server has stored all that it got.
    Stored,
    /// The mesh has the offered release, or another one of the same version and commit.
    Known {
        release: ReleaseId,
        is_identical: bool,
    },
    /// The uploaded release has entered the mesh.
    Seeded(SeedResult),
    /// Chunks that the server had are gone by now, so the upload must begin again.
    Incomplete,
    /// This server has no room, but another one may have. The text says how much is missing.
    DiskFull(String),
    /// Like `Missing`, for a client that can make patches.
    MissingWithBase(Bitmap, Option<UploadBase>),
    Signatures(Base64Bytes),
}

/// Response to an upload in a form that this version does not take.
pub const OUTDATED_CLIENT: &str =
    "the servers take uploads only from baton 0.7 and later. Upgrade baton on this machine";

/// Reason why an upload has not ended, by what the client can do about it.
#[derive(Debug)]
pub enum UploadError {
    /// The connection was lost or the server is busy, so the upload can resume.
    Interrupted(CommandError),
    DiskFull(CommandError),
    Failed(CommandError),
}

impl From<CommandError> for UploadError {
    fn from(error: CommandError) -> Self {
        Self::Failed(error)
    }
}

impl From<UploadError> for CommandError {
    fn from(error: UploadError) -> Self {
        let (UploadError::Interrupted(error)
        | UploadError::DiskFull(error)
        | UploadError::Failed(error)) = error;
        error
    }
}

/// Prefixes a message with its length as a little-endian `u32`, as a stream of requests has it.
pub fn with_length(message: &[u8]) -> Vec<u8> {
    let length = u32::try_from(message.len()).unwrap_or(u32::MAX);
    [&length.to_le_bytes(), message].concat()
}
