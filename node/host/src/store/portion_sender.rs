//! Portions that leave while a directory is packed.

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

/// Size from which a file has portions. For smaller ones, the signatures and messages would cost more than they save.
pub(super) const LARGE_FILE_BYTES: u64 = 1024 * 1024;

/// Bytes in such files from which a release has portions. Fewer are read in a fraction of a second.
pub(super) const PORTIONS_TOTAL_BYTES_MIN: u64 =
    if cfg!(test) { LARGE_FILE_BYTES } else { 96 * 1024 * 1024 };

/// Way of portions to the mesh.
#[derive(Clone, Copy)]
pub struct PortionSink<'a> {
    /// This node.
    pub seed: NodeId,
    /// Key that will sign the release.
    pub signer: &'a Signer,
    /// Takes a portion that the store serves.
    pub send: &'a (dyn Fn(SignedPortion, Portion) + Sync),
}

/// Maker of the portions of one release.
pub(super) struct PortionSender<'a> {
    store: &'a Store,
    sink: PortionSink<'a>,
    service: &'a ServiceName,
    base: Option<ReleaseId>,
    /// Chunks of that release, and those that were seen since.
    known: Mutex<BTreeSet<ChunkHash>>,
    sent_bytes: AtomicU64,
    /// Number of the first file. It differs from those of earlier attempts, which receivers may still have.
    first_file: u64,
}

impl<'a> PortionSender<'a> {
    pub fn new(store: &'a Store, sink: PortionSink<'a>, service: &'a ServiceName) -> Self {
        let base = store.newest_tree(service);
        let known = Mutex::new(
            base.iter().flat_map(|it| it.manifest.unique_chunks()).map(|it| it.hash).collect_set(),
        );
        let (base, first_file) =
            (base.map(|it| it.release), crate::clock::wall_ms().cast_unsigned() << 20);
        Self { store, sink, service, base, known, sent_bytes: 0.into(), first_file }
    }

    /// Offers the new ones among chunks that follow each other in the copy of an `entry`, which is at `path`.
    pub fn offer(&self, entry: usize, path: &Path, cuts: &[(u64, ChunkRef)]) {
        let runs = portion::new_chunk_runs(&mut lock_ignoring_poison(&self.known), cuts);
        for run in runs {
            let portion = Portion {
                seed: self.sink.seed,
                service: self.service.clone(),
                base: self.base,
                file: self.first_file + entry as u64,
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
