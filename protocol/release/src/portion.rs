//! Portion of a large file, which travels while the seed still reads the rest of its release.
//!
//! A portion names no path and no release. Its bytes get into a release only where a signed manifest has the same hashes.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use baton_base::id::{ChunkHash, NodeId, ReleaseId, ServiceName};
use baton_mesh::chunk::ChunkRef;
use baton_mesh::signed_header::ReleaseSignature;

/// Bytes of all portions that a node holds: what a link of 10 Gbit/s carries in more than three seconds.
pub const QUOTA_BYTES: u64 = 4 * 1024 * 1024 * 1024;

/// Most chunks of one portion.
pub const CHUNKS_MAX: usize = 512;

/// Fewest chunks of a portion. Single changes in a known file wait for the release, and the first chunks of a segment only seem new.
const CHUNKS_MIN: usize = 12;

/// Portions take at most one part in so many of the free space.
const FREE_SPACE_DIVISOR: u64 = 4;

/// Least that a chunk counts against the quota, which thus also limits the memory for their list.
const CHUNK_COST_BYTES_MIN: u32 = 16 * 1024;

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
        self.chunks.iter().map(|it| u64::from(it.len.max(CHUNK_COST_BYTES_MIN))).sum()
    }

    /// Returns whether a disk with `free` bytes takes the portion, beside those that it has `held` so far.
    pub fn fits(&self, held: u64, free: u64) -> bool {
        held + self.cost() <= free / FREE_SPACE_DIVISOR
    }
}

/// Returns the runs of new chunks that are worth a portion. `cuts` follow each other, with their offsets, and are `known` afterwards.
pub fn new_chunk_runs<'a>(
    known: &mut BTreeSet<ChunkHash>,
    cuts: &'a [(u64, ChunkRef)],
) -> Vec<&'a [(u64, ChunkRef)]> {
    cuts.split(|(_, chunk)| !known.insert(chunk.hash)).filter(|it| it.len() >= CHUNKS_MIN).collect()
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
    ReadFinished(ServiceName),
    /// The chunks of a portion can be written.
    Reserved(ReleaseId, Portion),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn portions_are_long_runs_of_new_chunks_and_use_at_most_a_quarter_of_free_space() {
        let cuts = Vec::from_iter((0..30).map(|it| (u64::from(it), ChunkRef::from_bytes(&[it]))));
        let mut known = BTreeSet::from([cuts[11].1.hash]);
        assert_eq!(new_chunk_runs(&mut known, &cuts), [&cuts[12..]]);
        assert!(new_chunk_runs(&mut known, &cuts).is_empty());

        let (seed, service, chunks) =
            (NodeId([1; 32]), "web".parse().unwrap(), vec![ChunkRef::from_bytes(&[0; 50_000])]);
        let portion = Portion { seed, service, base: None, file: 0, offset: 0, chunks };
        assert!(portion.fits(50_000, 400_000) && !portion.fits(50_001, 400_000));
    }
}
