//! Turns the chunks of an upload into a frame: plain, compressed or as a patch, as the swarm allows.

use std::sync::Arc;

use baton_base::id::ReleaseId;
use baton_files::error::StoreError;
use baton_host::store::Store;
use baton_mesh::chunk::ChunkSet;
use baton_mesh::compression::{self, Effort, Encoding};
use baton_mesh::swarm::{CompressionPolicy, ObjectId, PatchPolicy, UploadPolicy};
use baton_net::BulkFrame;

use super::patches::PatchMaker;
use super::payload_cache::{Payload, PayloadCache};
use super::storage;

pub(super) struct FrameBuilder {
    store: Arc<Store>,
    cache: Arc<PayloadCache>,
    patches: PatchMaker,
}

impl FrameBuilder {
    pub(super) fn new(store: Arc<Store>, cache: Arc<PayloadCache>) -> Self {
        Self { patches: PatchMaker::new(Arc::clone(&store)), store, cache }
    }

    /// Frees the memory of finished transfers.
    pub(super) fn clear(&self) {
        self.cache.clear();
        self.patches.clear();
    }

    /// Returns the frame if that needs neither the disk nor the compressor.
    pub(super) fn cached(
        &self,
        object: ObjectId,
        chunks: ChunkSet,
        policy: UploadPolicy,
    ) -> Option<BulkFrame> {
        let patch = policy
            .patch
            .and_then(|patch| self.cache.compressed((object, chunks, Some(patch.base()))));
        let compressed = || self.cache.compressed((object, chunks, None));
        let (encoding, payload) = match (policy.patch, patch) {
            (_, Some(Some(payload))) => (Encoding::Patch, payload),
            (Some(PatchPolicy::Make { .. }), None) => return None,
            _ => match (policy.compression, compressed()) {
                (CompressionPolicy::On, None) => return None,
                (CompressionPolicy::On | CompressionPolicy::ForwardOnly, Some(Some(payload))) => {
                    (Encoding::Zstd, payload)
                }
                _ => (Encoding::Plain, self.cache.plain((object, chunks, None))?),
            },
        };
        Some(BulkFrame { object, chunks, encoding, payload })
    }

    /// Returns the frame, or `None` if no chunk can be read. Does blocking I/O.
    pub(super) fn build(
        &self,
        object: ObjectId,
        chunks: ChunkSet,
        policy: UploadPolicy,
        effort: Effort,
    ) -> Option<BulkFrame> {
        if let Some(frame) = self.cached(object, chunks, policy) {
            return Some(frame);
        }
        let cached_plain = self.cache.plain((object, chunks, None)).map(|plain| (chunks, plain));
        let (chunks, plain) = cached_plain.or_else(|| self.read(object, chunks))?;
        let frame = |encoding, payload| Some(BulkFrame { object, chunks, encoding, payload });
        if let Some(PatchPolicy::Make { base }) = policy.patch
            && let Some(payload) = self.patch(object, chunks, base, &plain)
        {
            return frame(Encoding::Patch, payload);
        }
        if policy.compression == CompressionPolicy::On
            && let Some(payload) = self
                .cache
                .compress((object, chunks, None), || compression::compress(&plain, effort))
        {
            return frame(Encoding::Zstd, payload);
        }
        self.cache.add_plain((object, chunks, None), &plain);
        frame(Encoding::Plain, plain)
    }

    fn patch(
        &self,
        object: ObjectId,
        chunks: ChunkSet,
        base: ReleaseId,
        plain: &[u8],
    ) -> Option<Payload> {
        let index = self.patches.index(object, base)?;
        let make = || self.patches.make(&index, (object, chunks), base, plain);
        self.cache.compress((object, chunks, Some(base)), make)
    }

    /// Reads those of the chunks that are intact. Another neighbor may have the rest of the block.
    fn read(&self, object: ObjectId, chunks: ChunkSet) -> Option<(ChunkSet, Payload)> {
        let mut plain = Vec::new();
        let read_chunk = |index: &u32| {
            match storage::read_chunk(&self.store, object, *index) {
                Ok(bytes) if plain.is_empty() => plain = bytes,
                Ok(bytes) => plain.extend(bytes),
                // A portion (chunks that are offered early, while their release is still being
                // packed) may be deleted while its chunks wait here.
                Err(StoreError::Unknown(_)) => return false,
                Err(error) => {
                    tracing::warn!(%error, "a chunk cannot be served; to repair it: baton release scrub");
                    return false;
                }
            }
            true
        };
        let intact_chunks = ChunkSet::from_indexes(chunks.iter().filter(read_chunk))?;
        Some((intact_chunks, Arc::new(plain)))
    }
}
