//! Portion of a large file, which travels while the seed still reads the rest of its release.
//!
//! A portion names no path and no release. Its bytes get into a release only where a signed manifest has the same hashes.

use serde::{Deserialize, Serialize};

use super::header::{ChunkRef, ReleaseSignature};
use crate::id::{NodeId, ReleaseId, ServiceName};

/// Bytes of all portions that a node holds: what a link of 10 Gbit/s carries in more than three seconds.
pub const QUOTA_BYTES: u64 = 4 * 1024 * 1024 * 1024;

/// Most chunks of one portion.
pub const CHUNKS_MAX: usize = 512;

/// Least that a chunk counts against the quota, which thus also limits the memory for their list.
const CHUNK_COSTS_BYTES: u32 = 16 * 1024;

/// Chunks that follow each other in a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Portion {
    /// Node that reads the file. No other one can offer the portion.
    pub seed: NodeId,
    /// Service of the coming release.
    pub service: ServiceName,
    /// Newest release of that service on the seed, which has none of the chunks.
    pub base: Option<ReleaseId>,
    /// Number that the seed has given to the file.
    pub file: u64,
    /// Place of the first chunk in the file.
    pub offset: u64,
    /// The chunks.
    pub chunks: Vec<ChunkRef>,
}

impl Portion {
    /// Returns the bytes that the portion takes of [`QUOTA_BYTES`].
    pub fn cost(&self) -> u64 {
        self.chunks.iter().map(|it| u64::from(it.len.max(CHUNK_COSTS_BYTES))).sum()
    }
}

/// Encoded [`Portion`], with the signature of a publisher: see [`crate::trust::portion`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedPortion {
    /// Frame of the portion.
    #[serde(with = "serde_bytes")]
    pub bytes: Vec<u8>,
    /// Signature of these bytes.
    pub signature: ReleaseSignature,
}

impl SignedPortion {
    /// Returns the id under which the swarm carries the chunks. No release can have it.
    pub fn id(&self) -> ReleaseId {
        ReleaseId(blake3::derive_key("baton portion v1", &self.bytes))
    }
}

/// Command about portions for the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PortionCommand {
    /// Make a place for the chunks. Answered by `Reserved`, unless the store has none to spare.
    Reserve(ReleaseId, Portion),
    /// Delete the portions of a service that no release has taken. Not answered.
    Discard(ServiceName),
}

/// News of the store about portions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PortionEvent {
    /// This node has read a portion, and can send it.
    Cut(SignedPortion, Portion),
    /// This node has ended its reading for a service, with a release or without one.
    Ended(ServiceName),
    /// The chunks of a portion can be written.
    Reserved(ReleaseId, Portion),
}
