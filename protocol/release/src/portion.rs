//! A *portion* is a run of chunks of a large file. The seed (the node that creates the release)
//! sends it while it is still reading the rest of the release, so that the transfer starts early.
//!
//! A portion refers to no path and no release. Its bytes become part of a release only if a signed
//! manifest lists the same hashes.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use baton_base::id::{ChunkHash, NodeId, ReleaseId, ServiceName};
use baton_mesh::chunk::ChunkRef;
use baton_mesh::signed_header::ReleaseSignature;

/// Maximum total size of the portions on a node. A 10 Gbit/s link needs more than three seconds to
/// fill it.
pub const QUOTA_BYTES: u64 = 4 * 1024 * 1024 * 1024;

/// Maximum number of chunks in a portion.
pub const CHUNKS_MAX: usize = 512;

/// Minimum number of chunks in a portion. Isolated changes in a known file can wait for the
/// release. Also, where chunking starts in the middle of a file, the first chunks only appear to be
/// new.
const CHUNKS_MIN: usize = 12;

/// Portions use at most the free disk space divided by this number.
const FREE_SPACE_DIVISOR: u64 = 4;

/// Minimum that a chunk counts against the quota, so that the quota also limits the memory for the
/// list of chunks.
const CHUNK_COST_BYTES_MIN: u32 = 16 * 1024;

/// Consecutive chunks of a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Portion {
    /// Node that reads the file. No other node can offer the portion.
    pub seed: NodeId,
    /// Service of the upcoming release.
    pub service: ServiceName,
    /// Newest release of that service on the seed, which has none of the chunks.
    pub base: Option<ReleaseId>,
    /// Number that the seed has given to the file.
    pub file: u64,
    /// Offset of the first chunk in the file, in bytes.
    pub offset: u64,
    pub chunks: Vec<ChunkRef>,
}

impl Portion {
    /// Returns how much the portion counts against [`QUOTA_BYTES`].
    pub fn cost(&self) -> u64 {
        self.chunks.iter().map(|chunk| u64::from(chunk.len.max(CHUNK_COST_BYTES_MIN))).sum()
    }

    /// Returns whether a disk with `free_bytes` bytes has room for the portion, in addition to
    /// `held_bytes` bytes of other portions.
    pub fn fits(&self, held_bytes: u64, free_bytes: u64) -> bool {
        held_bytes + self.cost() <= free_bytes / FREE_SPACE_DIVISOR
    }
}

/// Returns the runs of new chunks that are long enough for a portion. `chunks` are consecutive
/// chunks with their offsets. Adds them all to `known_hashes`.
pub fn new_chunk_runs<'a>(
    known_hashes: &mut BTreeSet<ChunkHash>,
    chunks: &'a [(u64, ChunkRef)],
) -> Vec<&'a [(u64, ChunkRef)]> {
    chunks
        .split(|(_, chunk)| !known_hashes.insert(chunk.hash))
        .filter(|it| it.len() >= CHUNKS_MIN)
        .collect()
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
    /// Allocate space for the chunks. The store responds with `Reserved`, unless it has no space to
    /// spare.
    Reserve(ReleaseId, Portion),
    /// Delete the portions of a service that no release has used. There is no response.
    Discard(ServiceName),
}

/// Event about portions from the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PortionEvent {
    /// This node has read a portion, and can send it.
    Cut(SignedPortion, Portion),
    /// This node has finished reading the files of a service, whether or not that produced a
    /// release.
    ReadFinished(ServiceName),
    /// The chunks of a portion can be written.
    Reserved(ReleaseId, Portion),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn portions_are_long_runs_of_new_chunks_and_use_at_most_a_quarter_of_free_space() {
        let cuts =
            Vec::from_iter((0..30).map(|byte| (u64::from(byte), ChunkRef::from_bytes(&[byte]))));
        let mut known = BTreeSet::from([cuts[11].1.hash]);
        assert_eq!(new_chunk_runs(&mut known, &cuts), [&cuts[12..]]);
        assert!(new_chunk_runs(&mut known, &cuts).is_empty());

        let (seed, service, chunks) =
            (NodeId([1; 32]), "web".parse().unwrap(), vec![ChunkRef::from_bytes(&[0; 50_000])]);
        let portion = Portion { seed, service, base: None, file: 0, offset: 0, chunks };
        assert!(portion.fits(50_000, 400_000) && !portion.fits(50_001, 400_000));
    }
}
