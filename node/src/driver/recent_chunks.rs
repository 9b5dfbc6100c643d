//! Chunks that were sent last. The first receiver of a chunk sends it to all its neighbors, and reads and hashes it only once.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};

use baton_mesh::swarm::ObjectId;

/// Number of chunks that are kept.
const CHUNKS_MAX: usize = 16;

/// Size of the largest chunk that is kept: that of a release of up to 64 GiB.
const CHUNK_BYTES_MAX: usize = 1024 * 1024;

type Chunk = (ObjectId, u32, Arc<Vec<u8>>);

/// Verified chunks, the oldest first. Clones share the same data.
#[derive(Clone, Default)]
pub(super) struct RecentChunks(Arc<Mutex<VecDeque<Chunk>>>);

impl RecentChunks {
    pub(super) fn get(&self, object: ObjectId, index: u32) -> Option<Arc<Vec<u8>>> {
        let chunks = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let found = chunks.iter().find(|(of, at, _)| (*at, *of) == (index, object));
        found.map(|(.., bytes)| Arc::clone(bytes))
    }

    pub(super) fn clear(&self) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }

    pub(super) fn add(&self, object: ObjectId, index: u32, bytes: &Arc<Vec<u8>>) {
        if bytes.len() > CHUNK_BYTES_MAX {
            return;
        }
        let chunk = (object, index, Arc::clone(bytes));
        let mut chunks = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if chunks.len() >= CHUNKS_MAX {
            chunks.pop_front();
        }
        chunks.push_back(chunk);
    }
}
