//! Sends chunks to other nodes, and reads them from disk on a small pool of threads.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use baton_base::id::NodeId;
use baton_base::mutant::{self, Mutant};
use baton_mesh::swarm::{ObjectId, ReleasePart};
use tokio::sync::mpsc;

use super::recent_chunks::RecentChunks;
use super::storage;
use baton_files::error::StoreError;
use baton_host::store::Store;
use baton_net::{BulkFrame, NetHandle};

/// One more thread starts for this many queued reads. Waking a thread costs more than reading a
/// small chunk from the cache, but a slow disk needs several requests at once.
const READS_PER_THREAD: usize = 6;

/// Limit on the reader threads, because hundreds of small files may be queued.
const THREADS_MAX: usize = 4;

/// Chunk on its way to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Upload {
    pub(super) to: NodeId,
    pub(super) object: ObjectId,
    pub(super) index: u32,
}

/// Uploads in progress, keyed by the ticket that the network uses to report on them.
pub(super) struct Uploads {
    sender: Arc<ChunkSender>,
    in_progress: BTreeMap<u64, Upload>,
    last_ticket: u64,
}

/// Moves chunks from the disk to the network. Shared by the node's loop and the reader threads.
struct ChunkSender {
    store: Arc<Store>,
    net: NetHandle,
    recent_chunks: RecentChunks,
    read_queue: Mutex<ReadQueue>,
    failed_tx: mpsc::UnboundedSender<u64>,
}

/// Uploads that wait for their bytes, and the number of threads that read them.
#[derive(Default)]
struct ReadQueue {
    waiting: VecDeque<(u64, Upload)>,
    threads: usize,
}

impl ChunkSender {
    fn lock_read_queue(&self) -> MutexGuard<'_, ReadQueue> {
        self.read_queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends waiting uploads until none is left. Does blocking I/O.
    fn drain_queue(&self) {
        let take_next = || {
            let mut reads = self.lock_read_queue();
            let next = reads.waiting.pop_front();
            // A thread exits when it finds the queue empty, so uncount it under the same lock.
            reads.threads -= usize::from(next.is_none());
            next
        };
        while let Some((ticket, upload)) = take_next() {
            self.send(ticket, upload, self.read(upload));
        }
    }

    fn read(&self, Upload { object, index, .. }: Upload) -> Option<Arc<Vec<u8>>> {
        self.recent_chunks.get(object, index).or_else(|| match storage::read_chunk(&self.store, object, index) {
            Ok(bytes) => {
                let bytes = Arc::new(bytes);
                self.recent_chunks.add(object, index, &bytes);
                Some(bytes)
            }
            // A portion (chunks that are offered early, while their release is still being packed)
            // may be deleted while its chunks wait here.
            Err(StoreError::Unknown(_)) => None,
            Err(error) => {
                tracing::warn!(%error, "a chunk cannot be served; to repair it: baton release scrub");
                None
            }
        })
    }

    fn send(&self, ticket: u64, upload: Upload, bytes: Option<Arc<Vec<u8>>>) {
        if !bytes.is_some_and(|bytes| self.net.send_bulk(upload.to, ticket, frame(upload, bytes))) {
            let _ = self.failed_tx.send(ticket);
        }
    }
}

impl Uploads {
    /// Also returns a channel with the tickets of chunks that could not be read or queued. The
    /// swarm allows only a few hundred uploads, which bounds this channel and the read queue.
    pub(super) fn new(store: Arc<Store>, net: NetHandle) -> (Self, mpsc::UnboundedReceiver<u64>) {
        let (failed, failures) = mpsc::unbounded_channel();
        let (recent, reads, in_progress) = Default::default();
        let sender = Arc::new(ChunkSender {
            store,
            net,
            recent_chunks: recent,
            read_queue: reads,
            failed_tx: failed,
        });
        (Self { sender, in_progress, last_ticket: 0 }, failures)
    }

    /// Sends a chunk, from memory or from the disk.
    pub(super) fn start(&mut self, upload: Upload) {
        self.last_ticket += 1;
        let ticket = self.last_ticket;
        self.in_progress.insert(ticket, upload);
        if let Some(bytes) = self.sender.recent_chunks.get(upload.object, upload.index) {
            return self.sender.send(ticket, upload, Some(bytes));
        }
        let mut reads = self.sender.lock_read_queue();
        reads.waiting.push_back((ticket, upload));
        if reads.waiting.len() > reads.threads * READS_PER_THREAD && reads.threads < THREADS_MAX {
            reads.threads += 1;
            drop(reads);
            let sender = Arc::clone(&self.sender);
            tokio::task::spawn_blocking(move || sender.drain_queue());
        }
    }

    /// Stops an upload, unless it has ended.
    pub(super) fn cancel(&mut self, upload: Upload) {
        let ticket =
            self.in_progress.iter().find(|(_, it)| **it == upload).map(|(ticket, _)| *ticket);
        if let Some(ticket) = ticket {
            self.in_progress.remove(&ticket);
            let mut reads = self.sender.lock_read_queue();
            match reads.waiting.iter().position(|(it, _)| *it == ticket) {
                Some(at) => _ = reads.waiting.remove(at),
                None => self.sender.net.cancel_bulk(upload.to, ticket),
            }
        }
    }

    /// Removes and returns an upload. Returns `None` if it was canceled or its receiver is gone.
    pub(super) fn finish(&mut self, ticket: u64) -> Option<Upload> {
        self.in_progress.remove(&ticket)
    }

    /// Returns whether the cache was cleared.
    pub(super) fn clear_cache_if_idle(&self) -> bool {
        self.in_progress.is_empty().then(|| self.sender.recent_chunks.clear()).is_some()
    }

    /// Drops the uploads to a node that is gone.
    pub(super) fn cancel_all_to(&mut self, node: NodeId) {
        self.in_progress.retain(|_, upload| upload.to != node);
        self.sender.lock_read_queue().waiting.retain(|(_, upload)| upload.to != node);
    }
}

fn frame(upload: Upload, mut bytes: Arc<Vec<u8>>) -> BulkFrame {
    let Upload { object: ObjectId { release, part }, index, .. } = upload;
    // A deliberate bug, which only mutation tests switch on.
    if mutant::active(Mutant::ServesWrongBytes) {
        Arc::make_mut(&mut bytes).reverse();
    }
    BulkFrame { release, is_manifest_piece: part == ReleasePart::Manifest, index, bytes }
}
