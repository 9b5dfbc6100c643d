//! Sends chunks to other nodes. A small pool of threads reads them from disk and compresses them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use baton_base::id::NodeId;
use baton_base::mutant::{self, Mutant};
use baton_mesh::chunk::ChunkSet;
use baton_mesh::compression::Encoding;
use baton_mesh::swarm::{CompressionPolicy, ObjectId};
use tokio::sync::mpsc;

use super::payload_cache::{Payload, PayloadCache};
use super::storage;
use baton_files::error::StoreError;
use baton_host::store::Store;
use baton_net::{BulkFrame, NetHandle};

/// One more thread starts for this many queued reads. Waking a thread costs more than reading a
/// small chunk from the cache, but a slow disk needs several requests at once.
const READS_PER_THREAD: usize = 6;

/// Limit on the reader threads, because hundreds of small files may be queued.
const THREADS_MAX: usize = 4;

/// Chunks on their way to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Upload {
    pub(super) to: NodeId,
    pub(super) object: ObjectId,
    pub(super) chunks: ChunkSet,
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
    cache: Arc<PayloadCache>,
    read_queue: Mutex<ReadQueue>,
    failed_tx: mpsc::UnboundedSender<u64>,
}

/// Uploads that wait for their bytes, and the number of threads that read them.
#[derive(Default)]
struct ReadQueue {
    waiting: VecDeque<(u64, Upload, CompressionPolicy)>,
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
        while let Some((ticket, upload, compression)) = take_next() {
            let frame = self.cached_frame(upload, compression);
            self.send(ticket, upload.to, frame.or_else(|| self.build_frame(upload, compression)));
        }
    }

    /// Returns the frame of an upload if that needs neither the disk nor the compressor.
    fn cached_frame(&self, upload: Upload, compression: CompressionPolicy) -> Option<BulkFrame> {
        let Upload { object, chunks, .. } = upload;
        let (encoding, payload) = match (compression, self.cache.compressed((object, chunks))) {
            (CompressionPolicy::On, None) => return None,
            (CompressionPolicy::On | CompressionPolicy::ForwardOnly, Some(Some(payload))) => {
                (Encoding::Zstd, payload)
            }
            _ => (Encoding::Plain, self.cache.plain((object, chunks))?),
        };
        Some(BulkFrame { object, chunks, encoding, payload })
    }

    fn build_frame(&self, upload: Upload, compression: CompressionPolicy) -> Option<BulkFrame> {
        let Upload { object, chunks, .. } = upload;
        let cached_plain = self.cache.plain((object, chunks)).map(|plain| (chunks, plain));
        let (chunks, plain) = cached_plain.or_else(|| self.read(object, chunks))?;
        if compression == CompressionPolicy::On
            && let Some(payload) = self.cache.compress((object, chunks), &plain)
        {
            return Some(BulkFrame { object, chunks, encoding: Encoding::Zstd, payload });
        }
        self.cache.add_plain((object, chunks), &plain);
        Some(BulkFrame { object, chunks, encoding: Encoding::Plain, payload: plain })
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

    fn send(&self, ticket: u64, to: NodeId, mut frame: Option<BulkFrame>) {
        // A deliberate bug, which only mutation tests switch on.
        if let Some(frame) = frame.as_mut().filter(|_| mutant::active(Mutant::ServesWrongBytes)) {
            Arc::make_mut(&mut frame.payload).reverse();
        }
        if !frame.is_some_and(|frame| self.net.send_bulk(to, ticket, frame)) {
            let _ = self.failed_tx.send(ticket);
        }
    }
}

impl Uploads {
    /// Also returns a channel with the tickets of chunks that could not be read or queued. The
    /// swarm allows only a few hundred uploads, which bounds this channel and the read queue.
    pub(super) fn new(
        store: Arc<Store>,
        net: NetHandle,
        cache: Arc<PayloadCache>,
    ) -> (Self, mpsc::UnboundedReceiver<u64>) {
        let (failed, failures) = mpsc::unbounded_channel();
        let (reads, in_progress) = Default::default();
        let sender =
            Arc::new(ChunkSender { store, net, cache, read_queue: reads, failed_tx: failed });
        (Self { sender, in_progress, last_ticket: 0 }, failures)
    }

    /// Sends chunks, from memory or from the disk.
    pub(super) fn start(&mut self, upload: Upload, compression: CompressionPolicy) {
        self.last_ticket += 1;
        let ticket = self.last_ticket;
        self.in_progress.insert(ticket, upload);
        if let Some(frame) = self.sender.cached_frame(upload, compression) {
            return self.sender.send(ticket, upload.to, Some(frame));
        }
        let mut reads = self.sender.lock_read_queue();
        reads.waiting.push_back((ticket, upload, compression));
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
            match reads.waiting.iter().position(|(it, ..)| *it == ticket) {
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
        self.in_progress.is_empty().then(|| self.sender.cache.clear()).is_some()
    }

    /// Drops the uploads to a node that is gone.
    pub(super) fn cancel_all_to(&mut self, node: NodeId) {
        self.in_progress.retain(|_, upload| upload.to != node);
        self.sender.lock_read_queue().waiting.retain(|(_, upload, _)| upload.to != node);
    }
}
