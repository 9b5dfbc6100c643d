//! Sends chunks to other nodes. Small pools of threads build their frames: one for patches, at low
//! priority, and one for all others.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use baton_base::id::NodeId;
use baton_base::mutant::{self, Mutant};
use baton_host::priority::spawn_low_priority;
use baton_mesh::chunk::ChunkSet;
use baton_mesh::compression::Effort;
use baton_mesh::swarm::{ObjectId, PatchPolicy, UploadPolicy};
use baton_net::{BulkFrame, NetHandle};
use tokio::sync::mpsc;

use super::frames::FrameBuilder;

/// One more thread starts for this many queued reads. Waking a thread costs more than reading a
/// small chunk from the cache, but a slow disk needs several requests at once.
const READS_PER_THREAD: usize = 6;

/// Limit on the reader threads, because hundreds of small files may be queued.
const THREADS_MAX: usize = 4;

/// Number of canceled uploads that are remembered, in case the network has sent them already.
const CANCELED_MAX: usize = 256;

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
    /// A receiver's acknowledgment can overtake the network's report, and cancel a finished upload.
    canceled: BTreeMap<u64, Upload>,
    last_ticket: u64,
}

/// Moves chunks from the disk to the network. Shared by the node's loop and the reader threads.
struct ChunkSender {
    frames: FrameBuilder,
    net: NetHandle,
    read_queue: Mutex<ReadQueue>,
    patch_queue: Mutex<ReadQueue>,
    failed_tx: mpsc::UnboundedSender<u64>,
}

#[derive(Clone, Copy)]
enum Pool {
    Reads,
    Patches,
}

/// Uploads that wait for their bytes, and the number of threads that read them.
#[derive(Default)]
struct ReadQueue {
    waiting: VecDeque<(u64, Upload, UploadPolicy)>,
    threads: usize,
}

impl ChunkSender {
    fn lock_queue(&self, pool: Pool) -> MutexGuard<'_, ReadQueue> {
        let queue = match pool {
            Pool::Reads => &self.read_queue,
            Pool::Patches => &self.patch_queue,
        };
        queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends waiting uploads until none is left. Does blocking I/O.
    fn drain_queue(&self, pool: Pool) {
        let take_next = || {
            let mut reads = self.lock_queue(pool);
            let next = reads.waiting.pop_front();
            // A thread exits when it finds the queue empty, so uncount it under the same lock.
            reads.threads -= usize::from(next.is_none());
            next
        };
        while let Some((ticket, Upload { to, object, chunks }, policy)) = take_next() {
            let effort =
                Effort::with_time_to_spare(!policy.is_link_fast && self.net.has_bulk_backlog(to));
            self.send(ticket, to, self.frames.build(object, chunks, policy, effort));
        }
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
        frames: FrameBuilder,
        net: NetHandle,
    ) -> (Self, mpsc::UnboundedReceiver<u64>) {
        let (failed_tx, failures) = mpsc::unbounded_channel();
        let (read_queue, patch_queue, in_progress, canceled) = Default::default();
        let sender = Arc::new(ChunkSender { frames, net, read_queue, patch_queue, failed_tx });
        (Self { sender, in_progress, canceled, last_ticket: 0 }, failures)
    }

    /// Sends chunks, from memory or from the disk.
    pub(super) fn start(&mut self, upload: Upload, policy: UploadPolicy) {
        self.last_ticket += 1;
        let ticket = self.last_ticket;
        self.in_progress.insert(ticket, upload);
        if let Some(frame) = self.sender.frames.cached(upload.object, upload.chunks, policy) {
            return self.sender.send(ticket, upload.to, Some(frame));
        }
        let pool = if matches!(policy.patch, Some(PatchPolicy::Make { .. })) {
            Pool::Patches
        } else {
            Pool::Reads
        };
        let mut reads = self.sender.lock_queue(pool);
        reads.waiting.push_back((ticket, upload, policy));
        if reads.waiting.len() > reads.threads * READS_PER_THREAD && reads.threads < THREADS_MAX {
            reads.threads += 1;
            drop(reads);
            self.start_thread(pool);
        }
    }

    fn start_thread(&self, pool: Pool) {
        let drain = |sender: Arc<ChunkSender>| move || sender.drain_queue(pool);
        // A thread of the runtime is used again, so it must keep its priority.
        let has_own_thread = matches!(pool, Pool::Patches)
            && spawn_low_priority("patch", drain(Arc::clone(&self.sender))).is_ok();
        if !has_own_thread {
            tokio::task::spawn_blocking(drain(Arc::clone(&self.sender)));
        }
    }

    /// Stops an upload, unless it has ended.
    pub(super) fn cancel(&mut self, upload: Upload) {
        let entry = self.in_progress.iter().find(|(_, it)| **it == upload);
        let Some(ticket) = entry.map(|(ticket, _)| *ticket) else { return };
        self.in_progress.remove(&ticket);
        for pool in [Pool::Reads, Pool::Patches] {
            let mut reads = self.sender.lock_queue(pool);
            if let Some(position) = reads.waiting.iter().position(|(it, ..)| *it == ticket) {
                reads.waiting.remove(position);
                return;
            }
        }
        self.canceled.insert(ticket, upload);
        if self.canceled.len() > CANCELED_MAX {
            self.canceled.pop_first();
        }
        self.sender.net.cancel_bulk(upload.to, ticket);
    }

    /// Removes and returns an upload. Returns `None` if it was canceled or its receiver is gone.
    pub(super) fn finish(&mut self, ticket: u64) -> Option<Upload> {
        self.in_progress.remove(&ticket)
    }

    /// Like [`Self::finish`], but also returns a canceled upload, because its bytes have traveled.
    pub(super) fn finish_sent(&mut self, ticket: u64) -> Option<Upload> {
        let is_not_repeated = |upload: &Upload| self.in_progress.values().all(|it| it != upload);
        self.canceled.remove(&ticket).filter(is_not_repeated).or_else(|| self.finish(ticket))
    }

    /// Returns whether the cache was cleared.
    pub(super) fn clear_cache_if_idle(&self) -> bool {
        self.in_progress.is_empty().then(|| self.sender.frames.clear()).is_some()
    }

    /// Drops the uploads to a node that is gone.
    pub(super) fn cancel_all_to(&mut self, node: NodeId) {
        self.in_progress.retain(|_, upload| upload.to != node);
        for pool in [Pool::Reads, Pool::Patches] {
            self.sender.lock_queue(pool).waiting.retain(|(_, upload, _)| upload.to != node);
        }
    }
}
