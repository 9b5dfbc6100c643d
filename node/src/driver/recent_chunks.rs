//! Cache of recently sent chunks. The first receiver of a chunk forwards it to all its neighbors,
//! and with this cache reads and hashes it only once.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};

use baton_mesh::swarm::ObjectId;

const CHUNKS_MAX: usize = 16;

/// Largest chunk that is cached. This is the chunk size of releases of up to 64 GiB.
const CHUNK_BYTES_MAX: usize = 1024 * 1024;

type Chunk = (ObjectId, u32, Arc<Vec<u8>>);

/// Verified chunks, the oldest first. Clones share the same data.
#[derive(Clone, Default)]
pub(super) struct RecentChunks(Arc<Mutex<VecDeque<Chunk>>>);

impl RecentChunks {
    pub(super) fn get(&self, object: ObjectId, index: u32) -> Option<Arc<Vec<u8>>> {
        let chunks = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let chunk = chunks.iter().find(|(chunk_object, chunk_index, _)| {
            (*chunk_index, *chunk_object) == (index, object)
        });
        chunk.map(|(.., bytes)| Arc::clone(bytes))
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
