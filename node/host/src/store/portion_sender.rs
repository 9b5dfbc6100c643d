//! Sends portions to the mesh while a directory is still being packed. A portion is a signed run of
//! new chunks from a large file, which other servers can fetch before the release's manifest
//! exists.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use baton_base::collect::CollectTree as _;
use baton_base::id::{ChunkHash, NodeId, ReleaseId, ServiceName};
use baton_mesh::chunk::ChunkRef;
use baton_mesh::trust::credential::Signer;
use baton_release::portion::{self, Portion, QUOTA_BYTES, SignedPortion};

use super::Store;
use super::partial::lock_ignoring_poison;

/// Only files of at least this size are sent as portions. For smaller ones, the signatures and
/// messages would cost more than they save.
pub(super) const LARGE_FILE_BYTES: u64 = 1024 * 1024;

/// Portions are used only if the large files add up to this size. Less is read in a fraction of a
/// second anyway.
pub(super) const PORTIONS_TOTAL_BYTES_MIN: u64 =
    if cfg!(test) { LARGE_FILE_BYTES } else { 96 * 1024 * 1024 };

/// Where portions are sent, and who signs them.
#[derive(Clone, Copy)]
pub struct PortionSink<'a> {
    /// This node.
    pub seed: NodeId,
    /// Key that will sign the release.
    pub signer: &'a Signer,
    /// Called with each portion, once the store can serve it.
    pub send: &'a (dyn Fn(SignedPortion, Portion) + Sync),
}

/// Builds and sends the portions of one release.
pub(super) struct PortionSender<'a> {
    store: &'a Store,
    sink: PortionSink<'a>,
    service: &'a ServiceName,
    /// The service's newest release on this host. Its chunks are not sent.
    base: Option<ReleaseId>,
    /// The chunks of `base`, and all chunks seen since.
    known_chunks: Mutex<BTreeSet<ChunkHash>>,
    sent_bytes: AtomicU64,
    /// Number of the first file. It differs from the numbers of earlier attempts, whose files
    /// receivers may still have.
    first_file_number: u64,
}

impl<'a> PortionSender<'a> {
    pub fn new(store: &'a Store, sink: PortionSink<'a>, service: &'a ServiceName) -> Self {
        let base = store.newest_tree(service);
        let known_chunks = Mutex::new(
            base.iter().flat_map(|it| it.manifest.unique_chunks()).map(|it| it.hash).collect_set(),
        );
        // The low 20 bits are left for the index of the manifest entry.
        let (base, first_file_number) =
            (base.map(|it| it.release), crate::clock::wall_ms().cast_unsigned() << 20);
        Self { store, sink, service, base, known_chunks, sent_bytes: 0.into(), first_file_number }
    }

    /// Sends those of the given chunks that are new as portions. They must be consecutive chunks of
    /// the manifest entry `entry`, whose copy is at `path`.
    pub fn offer(&self, entry: usize, path: &Path, chunks: &[(u64, ChunkRef)]) {
        let runs = portion::new_chunk_runs(&mut lock_ignoring_poison(&self.known_chunks), chunks);
        for run in runs {
            let portion = Portion {
                seed: self.sink.seed,
                service: self.service.clone(),
                base: self.base,
                file: self.first_file_number + entry as u64,
                offset: run.first().map_or(0, |(offset, _)| *offset),
                chunks: run.iter().map(|(_, chunk)| *chunk).collect(),
            };
            if self.sent_bytes.fetch_add(portion.cost(), Ordering::Relaxed) > QUOTA_BYTES {
                return;
            }
            let signed = baton_release::trust::portion::sign(self.sink.signer, &portion);
            match self.store.serve_portion(signed.id(), &portion, path) {
                Ok(true) => (self.sink.send)(signed, portion),
                Ok(false) => {}
                Err(error) => tracing::warn!(%error, "chunks wait until their release is whole"),
            }
        }
    }
}
