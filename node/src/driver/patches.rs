//! Makes and applies [patches](baton_mesh::patch) with the chunks in the store. All of it does
//! blocking I/O, and none of it writes to the disk.

use std::collections::{HashSet, VecDeque};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use baton_base::id::ReleaseId;
use baton_files::error::StoreError;
use baton_host::priority::spawn_low_priority;
use baton_host::store::Store;
use baton_mesh::chunk::{ChunkRef, ChunkSet};
use baton_mesh::patch::{self, Patch, SimilarityIndex, SimilarityIndexBuilder};
use baton_mesh::swarm::{ObjectId, ReleasePart};

use super::receiving::FrameError;
use super::storage::read_chunk;

/// Indexes in memory: those of the manifest and the content of three bases. Each takes at most
/// 48 MiB.
const INDEXES_MAX: usize = 6;

/// Time after which uploads go without patches until the index is ready. The swarm asks for patches only where
/// they pay, so a busy machine must not give them up.
const INDEX_TIMEOUT: Duration = Duration::from_secs(60);

/// Index that a thread is building, or has built.
struct PendingIndex {
    index: Mutex<Option<Arc<SimilarityIndex>>>,
    is_built: Condvar,
    /// Time after which no upload waits for the index any more.
    deadline: Instant,
}

/// An object, its base, and the index of that base.
type IndexEntry = (ObjectId, ReleaseId, Arc<PendingIndex>);

/// Makes the patches of releases that are whole here.
pub(super) struct PatchMaker {
    store: Arc<Store>,
    indexes: Mutex<VecDeque<IndexEntry>>,
}

impl PatchMaker {
    pub(super) fn new(store: Arc<Store>) -> Self {
        Self { store, indexes: Mutex::default() }
    }

    pub(super) fn clear(&self) {
        lock(&self.indexes).clear();
    }

    /// Returns the index for patches of an object. The first call starts to build it. Returns `None`
    /// if the base is gone, or if the index is late.
    pub(super) fn index(&self, object: ObjectId, base: ReleaseId) -> Option<Arc<SimilarityIndex>> {
        let pending = self.pending_index(object, base);
        let pending = pending.inspect_err(|error| tracing::debug!(%error, "no patches")).ok()?;
        let timeout = pending.deadline.saturating_duration_since(Instant::now());
        let built = pending
            .is_built
            .wait_timeout_while(lock(&pending.index), timeout, |index| index.is_none());
        built.unwrap_or_else(PoisonError::into_inner).0.clone()
    }

    fn pending_index(
        &self,
        object: ObjectId,
        base: ReleaseId,
    ) -> Result<Arc<PendingIndex>, StoreError> {
        let mut indexes = lock(&self.indexes);
        if let Some((.., pending)) =
            indexes.iter().find(|entry| (entry.0, entry.1) == (object, base))
        {
            return Ok(Arc::clone(pending));
        }
        let base_object = ObjectId { release: base, ..object };
        let chunks_of = |object| self.store.with_chunk_list(object, <[ChunkRef]>::to_vec);
        let (old, new) = (chunks_of(base_object)?, chunks_of(object)?);
        // A chunk that stays is nobody's predecessor, and does not travel. The pieces of a manifest
        // all travel, and an unchanged one becomes a patch of a few bytes.
        let only_in = |chunks: &[ChunkRef], others: &[ChunkRef]| {
            let others = others.iter().filter(|_| object.part == ReleasePart::Content);
            let others = HashSet::<_>::from_iter(others);
            Vec::from_iter(
                (0..)
                    .zip(chunks)
                    .filter(|(_, chunk)| !others.contains(chunk))
                    .map(|(index, chunk)| (index, chunk.len)),
            )
        };
        let (replaced, deadline) = (only_in(&old, &new), Instant::now() + INDEX_TIMEOUT);
        let pending =
            Arc::new(PendingIndex { index: Mutex::default(), is_built: Condvar::new(), deadline });
        let (store, target) = (Arc::clone(&self.store), Arc::downgrade(&pending));
        if let Err(error) = spawn_low_priority("patch-index", move || {
            build_index(&store, base_object, &replaced, &target)
        }) {
            tracing::warn!(%error, "an update travels without patches");
        }
        if indexes.len() >= INDEXES_MAX {
            indexes.pop_front();
        }
        indexes.push_back((object, base, Arc::clone(&pending)));
        Ok(pending)
    }

    /// Returns the encoded patch for the `plain` bytes of some chunks, or `None` if the base has
    /// nothing like them.
    pub(super) fn make(
        &self,
        index: &SimilarityIndex,
        (object, chunks): (ObjectId, ChunkSet),
        base: ReleaseId,
        plain: &[u8],
    ) -> Option<Vec<u8>> {
        let (lens, mut rest) = (self.store.chunk_lens(object, chunks.iter()).ok()?, plain);
        let sources = index.sources_for(&Vec::from_iter(
            lens.iter().filter_map(|len| rest.split_off(..*len as usize)),
        ));
        let dictionary =
            read_dictionary(&self.store, ObjectId { release: base, ..object }, &sources).ok()?;
        (!sources.is_empty()).then(|| Patch::make(base, sources, &dictionary, plain))?
    }
}

/// Indexes those of the chunks that are intact. Stops if nobody needs the index any more.
fn build_index(store: &Store, base: ObjectId, chunks: &[(u32, u32)], target: &Weak<PendingIndex>) {
    let mut builder = SimilarityIndexBuilder::new(total_len(chunks));
    for (index, _) in chunks.iter().take_while(|_| target.strong_count() > 0) {
        if let Ok(bytes) = read_chunk(store, base, *index) {
            builder.add(*index, &bytes);
        }
    }
    if let Some(target) = target.upgrade() {
        let index = Arc::new(builder.finish());
        *lock(&target.index) = Some(index);
        target.is_built.notify_all();
    }
}

/// Returns the `plain_len` bytes that a patch for an object decodes to, and its base. The caller
/// verifies the bytes.
pub(super) fn apply(
    store: &Store,
    object: ObjectId,
    payload: &[u8],
    plain_len: usize,
) -> Result<(Vec<u8>, ReleaseId), FrameError> {
    let patch = Patch::decode(payload, plain_len)?;
    let base = ObjectId { release: patch.base, ..object };
    // Whether a patch yields the right bytes would tell its sender something about the base, so the
    // releases of other services are treated as absent.
    if store
        .service_of(base.release)
        .is_none_or(|service| Some(service) != store.service_of(object.release))
    {
        return Err(FrameError::BaseUnusable);
    }
    let lens = store
        .chunk_lens(base, patch.sources.iter().copied())
        .map_err(|_| FrameError::BaseUnusable)?;
    if lens.iter().map(|len| *len as usize).sum::<usize>() > patch::dictionary_bytes_max(plain_len)
    {
        return Err(FrameError::Corrupt);
    }
    let dictionary = read_dictionary(store, base, &patch.sources).map_err(|error| {
        tracing::warn!(%error, "a patch cannot be applied, so chunks are fetched; to repair the old release: baton release scrub");
        FrameError::BaseUnusable
    })?;
    Ok((patch.apply(&dictionary, plain_len)?, patch.base))
}

/// Reads and verifies chunks of a base. So if a patch yields wrong bytes, its sender is to blame.
fn read_dictionary(store: &Store, base: ObjectId, sources: &[u32]) -> Result<Vec<u8>, StoreError> {
    Ok(sources
        .iter()
        .map(|index| read_chunk(store, base, *index))
        .collect::<Result<Vec<_>, _>>()?
        .concat())
}

/// Adds up the lengths in pairs of an index and a length.
fn total_len(chunks: &[(u32, u32)]) -> u64 {
    chunks.iter().map(|(_, len)| u64::from(*len)).sum()
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
