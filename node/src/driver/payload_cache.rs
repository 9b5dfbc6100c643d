//! Caches the payloads of uploads. A node often sends the same chunks to many neighbors, and with
//! this cache it reads, hashes and compresses them only once. Chunks that arrive compressed, or as
//! a patch, are forwarded as they came.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use baton_base::id::ReleaseId;
use baton_mesh::chunk::ChunkSet;
use baton_mesh::swarm::ObjectId;

/// Plain bytes are quick to read again, so they stay only while a block is being forwarded.
const PLAIN_BYTES_MAX: usize = 2 * 1024 * 1024;

/// Many times what is in flight in a swarm, so that it also serves neighbors that lag behind.
const COMPRESSED_BYTES_MAX: usize = 32 * 1024 * 1024;

/// Memory that an entry takes besides its payload.
const ENTRY_BYTES: usize = 512;

pub(super) type Payload = Arc<Vec<u8>>;

/// Chunks of an object, and the base if they are a patch.
pub(super) type Key = (ObjectId, ChunkSet, Option<ReleaseId>);

/// Holds `None` if the chunks do not compress. It is empty while a thread compresses them.
type Compressed = Arc<OnceLock<Option<Payload>>>;

/// Payloads of verified chunks.
pub(super) struct PayloadCache {
    plain: Mutex<FifoCache<Payload>>,
    compressed: Mutex<FifoCache<Compressed>>,
}

impl Default for PayloadCache {
    fn default() -> Self {
        let (plain, compressed) =
            (FifoCache::new(PLAIN_BYTES_MAX), FifoCache::new(COMPRESSED_BYTES_MAX));
        Self { plain: Mutex::new(plain), compressed: Mutex::new(compressed) }
    }
}

impl PayloadCache {
    pub(super) fn plain(&self, key: Key) -> Option<Payload> {
        lock(&self.plain).values.get(&key).cloned()
    }

    pub(super) fn add_plain(&self, key: Key, payload: &Payload) {
        lock(&self.plain).insert(key, Arc::clone(payload), payload.len());
    }

    /// Returns the result of compressing the chunks, if it is known.
    pub(super) fn compressed(&self, key: Key) -> Option<Option<Payload>> {
        lock(&self.compressed).values.get(&key)?.get().cloned()
    }

    pub(super) fn add_compressed(&self, key: Key, payload: &Payload) {
        let entry = Arc::new(OnceLock::from(Some(Arc::clone(payload))));
        lock(&self.compressed).insert(key, entry, payload.len());
    }

    /// Compresses the chunks with `encode`, or waits for the thread that does. Returns `None` if they
    /// do not compress.
    pub(super) fn compress(
        &self,
        key: Key,
        encode: impl FnOnce() -> Option<Vec<u8>>,
    ) -> Option<Payload> {
        let entry = lock(&self.compressed).insert(key, Compressed::default(), 0);
        let compress = || {
            let payload = Arc::new(encode()?);
            lock(&self.compressed).charge(key, payload.len());
            Some(payload)
        };
        entry.get_or_init(compress).clone()
    }

    pub(super) fn clear(&self) {
        *lock(&self.plain) = FifoCache::new(PLAIN_BYTES_MAX);
        *lock(&self.compressed) = FifoCache::new(COMPRESSED_BYTES_MAX);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Map that drops its oldest values when they take too much memory.
struct FifoCache<T> {
    values: BTreeMap<Key, T>,
    /// Bytes that each key was charged, the oldest first. A key leaves with its first charge.
    charges: VecDeque<(Key, usize)>,
    bytes: usize,
    bytes_max: usize,
}

impl<T: Clone> FifoCache<T> {
    fn new(bytes_max: usize) -> Self {
        Self { values: BTreeMap::new(), charges: VecDeque::new(), bytes: 0, bytes_max }
    }

    /// Adds a value unless the key has one. Returns the key's value.
    fn insert(&mut self, key: Key, value: T, bytes: usize) -> T {
        if let Some(known_value) = self.values.get(&key) {
            return known_value.clone();
        }
        self.values.insert(key, value.clone());
        self.charge(key, bytes);
        value
    }

    fn charge(&mut self, key: Key, bytes: usize) {
        self.charges.push_back((key, bytes + ENTRY_BYTES));
        self.bytes += bytes + ENTRY_BYTES;
        while self.bytes > self.bytes_max
            && let Some((oldest_key, oldest_bytes)) = self.charges.pop_front()
        {
            self.values.remove(&oldest_key);
            self.bytes -= oldest_bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use baton_mesh::compression::{Effort, compress};
    use baton_mesh::swarm::ReleasePart;

    use super::*;

    fn key(index: u32) -> Key {
        (
            ObjectId { release: ReleaseId([1; 32]), part: ReleasePart::Content },
            ChunkSet::single(index),
            None,
        )
    }

    #[test]
    fn chunks_are_compressed_once_and_not_at_all_if_they_arrived_compressed() {
        let (cache, plain) = (PayloadCache::default(), vec![7; 100_000]);
        let payloads = std::thread::scope(|scope| {
            [(); 4]
                .map(|()| {
                    scope.spawn(|| cache.compress(key(0), || compress(&plain, Effort::Quick)))
                })
                .map(|thread| thread.join().unwrap().unwrap())
        });
        assert!(payloads.iter().all(|payload| Arc::ptr_eq(payload, &payloads[0])));
        let received = Arc::new(vec![1, 2, 3]);
        cache.add_compressed(key(1), &received);
        assert_eq!(cache.compress(key(1), || compress(&plain, Effort::Quick)), Some(received));
    }

    #[test]
    fn oldest_payloads_leave_a_full_cache() {
        let (cache, payload) = (PayloadCache::default(), Arc::new(vec![0; 1 << 20]));
        (0..100).for_each(|index| cache.add_compressed(key(index), &payload));
        let kept = Vec::from_iter((0..100).filter(|index| cache.compressed(key(*index)).is_some()));
        assert_eq!(kept, Vec::from_iter(69..100));
    }
}
