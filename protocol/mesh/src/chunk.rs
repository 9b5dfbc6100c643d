//! Content-addressed chunks, the unit in which all large data is transferred.

use serde::{Deserialize, Serialize};

use baton_base::id::ChunkHash;

/// Reference to a chunk, as manifests use it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ChunkRef {
    /// Hash of the chunk's bytes.
    pub hash: ChunkHash,
    /// Length in bytes.
    pub len: u32,
}

impl ChunkRef {
    /// Returns the reference to a chunk of these bytes, which must be less than 4 GiB.
    pub fn from_bytes(bytes: &[u8]) -> Self {
        let hash = ChunkHash(*blake3::hash(bytes).as_bytes());
        Self { hash, len: u32::try_from(bytes.len()).unwrap_or(u32::MAX) }
    }

    /// Returns whether `bytes` are the content of this chunk.
    pub fn matches(&self, bytes: &[u8]) -> bool {
        bytes.len() == self.len as usize && blake3::hash(bytes).as_bytes() == &self.hash.0
    }
}
