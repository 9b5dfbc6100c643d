//! State of one object (an ordered list of chunks) on this node: the local blocks, the pending
//! requests, and the blocks of each neighbor.
//!
//! A push is a block that is sent without a request, and a promise announces a push; until then the
//! block is owed. The origin is the node where the object was seeded (published). The endgame is
//! the phase in which few blocks are missing and all of them are in flight.

use core::time::Duration;
use std::collections::{BTreeMap, VecDeque};

use super::blocks::Blocks;
use super::event::{TransferProgress, WantedObject};
use super::neighbor::smooth;
use super::origin_hold_off::OriginHoldOff;
use super::pending_requests::BlockRequests;
use super::rarest::RarestFirst;
use super::seeding::FirstPass;
use super::zones::ImportState;
use super::{Bitmap, ObjectId, SwarmMessage};
use crate::chunk::ChunkSet;
use baton_base::backoff::Backoff;
use baton_base::id::{NodeId, ReleaseId};
use baton_base::rng::Rng;
use baton_base::time::Instant;

/// Expected delay of a promised block before any has arrived.
const PUSH_DELAY_INITIAL: Duration = Duration::from_millis(1_000);
/// Age at which a promise counts as late, as (multiple of the usual delay, minimum). With (2, 250
/// ms), twenty receivers on shaped links get a sixth of the blocks twice.
const PUSH_TIMEOUT: (u32, Duration) = (4, Duration::from_millis(1_500));
/// Like [`PUSH_TIMEOUT`], for the endgame, when the links have room for a second copy.
const ENDGAME_PUSH_TIMEOUT: (u32, Duration) = (1, Duration::from_millis(500));
/// Age from which a promise always counts as late.
const PUSH_TIMEOUT_MAX: Duration = Duration::from_secs(10);
/// Maximum number of missing blocks in the endgame. If all of them are in flight, a node waits half
/// as long before it tries another neighbor, because it has nothing else to do.
const ENDGAME_BLOCKS: u32 = 32;
/// Maximum number of consecutive pushes that a neighbor may leave unacknowledged. After that, the
/// neighbor gets blocks of the object only on request.
pub(super) const FAILED_PUSHES_MAX: u32 = 3;
/// Maximum number of senders whose bytes are counted individually.
const SENDERS_MAX: usize = 1_024;

/// Announcements for one neighbor that have not been sent yet.
#[derive(Debug, Default)]
pub(super) struct PendingAnnouncements {
    pub have: Vec<u32>,
    pub owed: Vec<u32>,
    /// Whether one of the blocks came from the neighbor, so that the announcement acknowledges it.
    pub has_ack: bool,
    /// Time at which the announcements are due.
    pub due_at: Option<Instant>,
    pub last_sent_at: Option<Instant>,
}

/// State of one neighbor for one object.
#[derive(Debug)]
pub(super) struct NeighborView {
    /// Blocks that the neighbor says it has.
    pub have: Bitmap,
    /// Chunks in the neighbor's last `Interest`. They matter for the blocks that it has in part.
    pub chunks: Bitmap,
    pub refuses_patches: bool,
    /// Whether this node had the whole object before the neighbor came.
    pub is_late: bool,
    /// Whether the object was seeded on the neighbor.
    pub is_origin: bool,
    /// Whether the neighbor's blocks count as available copies. They do unless the neighbor has a
    /// penalty, is suspended for being late, is held off as an origin, or is in a zone from which
    /// this node does not import.
    pub is_eligible_source: bool,
    /// Blocks that the neighbor requested.
    pub requests: VecDeque<u32>,
    /// Blocks that this node owes to the neighbor, oldest first. Contains each block at most once.
    pub owed: VecDeque<u32>,
    /// Number of pushed blocks that the neighbor could not use or never acknowledged, since its
    /// last ack.
    pub failed_pushes: u32,
    pub announcements: PendingAnnouncements,
}

impl NeighborView {
    pub fn new(block_count: u32, is_late: bool) -> Self {
        Self {
            have: Bitmap::empty(block_count),
            chunks: Bitmap::empty(0),
            refuses_patches: false,
            is_late,
            is_origin: false,
            is_eligible_source: false,
            requests: VecDeque::new(),
            owed: VecDeque::new(),
            failed_pushes: 0,
            announcements: PendingAnnouncements::default(),
        }
    }

    /// Returns whether blocks wait to be sent to the neighbor.
    pub fn has_work(&self) -> bool {
        !self.requests.is_empty() || !self.owed.is_empty()
    }
}

/// Object that this node wants or serves.
#[derive(Debug)]
pub(super) struct ObjectState {
    pub blocks: Blocks,
    /// Chunks that are here.
    pub chunks: Bitmap,
    /// Blocks whose chunks are all here.
    pub have: Bitmap,
    pub is_origin: bool,
    pub priority: u8,
    /// Releases against which this node can make patches, the best first.
    pub patch_bases: Vec<ReleaseId>,
    /// Release against which patches have arrived.
    pub received_base: Option<ReleaseId>,
    pub refuses_patches: bool,
    pub missing_blocks: RarestFirst,
    pub requests: BlockRequests,
    /// Only on an origin: its progress in sending each block once.
    pub first_pass: Option<FirstPass>,
    /// Whether neighbors may see which blocks are here. An origin hides them until it has sent each
    /// one once.
    pub revealed: bool,
    pub views: BTreeMap<NodeId, NeighborView>,
    /// False if no block waits to be sent. Avoids a scan of the many views, which are mostly idle.
    pub may_have_work: bool,
    pub origin_hold_off: OriginHoldOff,
    pub import: ImportState,
    /// Blocks of which this node was the first receiver.
    pub received_first: Bitmap,
    pub progress: TransferProgress,
    push_delay: Duration,
    /// Time at which the neighbors are asked again what they have, if nothing arrives before.
    pub refresh_at: Instant,
    pub refresh_backoff: Backoff,
}

impl ObjectState {
    pub fn new(
        now: Instant,
        wanted_object: WantedObject,
        refresh_backoff: Backoff,
        rng: &mut Rng,
    ) -> Self {
        let WantedObject { chunks: list, have: chunks, is_origin, priority, .. } = wanted_object;
        let origin = is_origin && chunks.is_full();
        let blocks = Blocks::new(list);
        let have = blocks.complete_in(&chunks);
        let progress = TransferProgress {
            have: chunks.count(),
            total: chunks.len(),
            bytes_have: chunks.iter().map(|chunk| u64::from(blocks.chunk_len(chunk))).sum(),
            bytes_total: blocks.chunks.iter().map(|chunk| u64::from(chunk.len)).sum(),
            ..TransferProgress::default()
        };
        Self {
            missing_blocks: RarestFirst::new(&have, rng),
            requests: BlockRequests::default(),
            first_pass: origin.then(|| FirstPass::new(have.len(), rng)),
            revealed: !origin || have.is_empty(),
            views: BTreeMap::new(),
            may_have_work: false,
            origin_hold_off: OriginHoldOff::default(),
            import: ImportState::Unneeded,
            received_first: Bitmap::empty(have.len()),
            progress,
            push_delay: PUSH_DELAY_INITIAL,
            refresh_at: now.after(refresh_backoff.delay()),
            refresh_backoff,
            blocks,
            chunks,
            have,
            is_origin: origin,
            priority,
            patch_bases: Vec::new(),
            received_base: None,
            refuses_patches: false,
        }
    }

    /// Returns the length of a block in bytes, or `None` if there is no such block.
    pub fn block_len(&self, index: u32) -> Option<u32> {
        self.blocks.len_of(index)
    }

    pub fn is_incomplete(&self) -> bool {
        !self.have.is_full()
    }

    /// Returns whether this node chooses the form in which blocks go to a neighbor. Otherwise it
    /// passes them on as they have come, so that each is compressed or patched once.
    pub fn chooses_form_for(&self, node: NodeId) -> bool {
        self.is_origin || self.views.get(&node).is_some_and(|view| view.is_late)
    }

    /// Returns whether blocks wait to be sent.
    pub fn has_work(&mut self) -> bool {
        let has_unsent_first_pass_blocks =
            self.first_pass.as_ref().is_some_and(|first_pass| !first_pass.all_sent());
        self.may_have_work = self.may_have_work && self.views.values().any(NeighborView::has_work);
        has_unsent_first_pass_blocks || self.may_have_work
    }

    /// Returns whether a neighbor may request the block: it is here, or one of its chunks is here
    /// that the neighbor is missing.
    pub fn serves(&self, index: u32, node: NodeId) -> bool {
        self.revealed && (self.have.contains(index) || self.new_chunks_for(index, node).is_some())
    }

    fn new_chunks_for(&self, index: u32, node: NodeId) -> Option<ChunkSet> {
        self.blocks.difference(index, &self.chunks, &self.views.get(&node)?.chunks)
    }

    /// Returns the chunks of a block that an upload to a neighbor carries. A neighbor that asks for
    /// a block although it has claimed all its chunks gets them all.
    pub fn chunks_to_send(&self, index: u32, node: NodeId) -> Option<ChunkSet> {
        let whole_block = || ChunkSet::from_indexes(self.blocks.chunks_of(index));
        self.new_chunks_for(index, node).or_else(whole_block)
    }

    /// Returns the `Interest` message that lists the local chunks.
    pub fn interest(&self, object: ObjectId, wants_response: bool) -> SwarmMessage {
        let empty_bitmap = || Bitmap::empty(self.chunks.len());
        let have = if self.revealed { self.chunks.clone() } else { empty_bitmap() };
        let Self { is_origin, refuses_patches, .. } = *self;
        let unit = super::TransferUnit::Block;
        SwarmMessage::Interest { object, have, is_origin, wants_response, unit, refuses_patches }
    }

    /// Returns the average length of a block, in bytes.
    pub fn average_block_len(&self) -> u32 {
        let average = self.progress.bytes_total / u64::from(self.blocks.count().max(1));
        u32::try_from(average).unwrap_or(u32::MAX)
    }

    /// Returns the ratio of a block's length to the average, at least 1. Timeouts are scaled by it.
    pub fn timeout_scale(&self, len: u32) -> f64 {
        (f64::from(len) / f64::from(self.average_block_len().max(1))).max(1.0)
    }

    /// Returns whether few blocks are missing and all of them are in flight.
    pub fn is_endgame(&self) -> bool {
        let missing = self.have.len() - self.have.count();
        missing <= ENDGAME_BLOCKS && self.missing_blocks.nothing_ready()
    }

    /// Records that a promised block arrived after `elapsed`.
    pub fn record_push_delay(&mut self, elapsed: Duration) {
        self.push_delay = smooth(self.push_delay, elapsed);
    }

    /// Returns the age from which a promise is late.
    pub fn push_timeout(&self) -> Duration {
        let (factor, timeout_min) =
            if self.is_endgame() { ENDGAME_PUSH_TIMEOUT } else { PUSH_TIMEOUT };
        (self.push_delay * factor).clamp(timeout_min, PUSH_TIMEOUT_MAX)
    }

    /// Returns the time from which the oldest promise is late.
    pub fn promise_deadline(&self) -> Option<Instant> {
        self.missing_blocks.oldest_promise().map(|at| at.after(self.push_timeout()))
    }

    /// Records and counts chunks that arrived.
    pub fn record_chunks(&mut self, from: NodeId, chunks: ChunkSet, wire_bytes: u32) {
        let (progress, mut new_bytes) = (&mut self.progress, 0);
        for chunk in chunks.iter() {
            if self.chunks.insert(chunk) {
                progress.have += 1;
                new_bytes += u64::from(self.blocks.chunk_len(chunk));
            }
        }
        let plain_bytes = u64::from(self.blocks.bytes_of(chunks));
        progress.bytes_have += new_bytes;
        progress.bytes_duplicate += plain_bytes.saturating_sub(new_bytes);
        progress.bytes_saved_receiving += plain_bytes.saturating_sub(wire_bytes.into());
        let is_known_sender = progress.bytes_received.contains_key(&from);
        if new_bytes > 0 && (is_known_sender || progress.bytes_received.len() < SENDERS_MAX) {
            *progress.bytes_received.entry(from).or_default() += new_bytes;
        }
    }

    /// Starts or stops counting a neighbor's blocks as copies.
    pub fn set_source_eligibility(&mut self, node: NodeId, is_eligible: bool) {
        let Some(view) = self.views.get_mut(&node) else { return };
        if view.is_eligible_source == is_eligible {
            return;
        }
        view.is_eligible_source = is_eligible;
        for index in view.have.iter() {
            if is_eligible {
                self.missing_blocks.add_copy(index);
            } else {
                self.missing_blocks.remove_copy(index);
            }
        }
        if !is_eligible {
            self.missing_blocks.drop_promises_of(node);
        }
    }

    /// Records that a neighbor has a block. Returns true if that is new.
    pub fn record_have(&mut self, now: Instant, node: NodeId, index: u32) -> bool {
        let Some(view) = self.views.get_mut(&node) else { return false };
        if !view.have.insert(index) {
            return false;
        }
        if view.is_eligible_source {
            self.missing_blocks.add_copy(index);
        }
        if let Some(first_pass) = &mut self.first_pass {
            first_pass.record_arrival(now, index, node);
        }
        true
    }

    /// Records that a neighbor does not have a block after all.
    pub fn record_missing(&mut self, node: NodeId, index: u32) {
        let Some(view) = self.views.get_mut(&node) else { return };
        if view.have.remove(index) && view.is_eligible_source {
            self.missing_blocks.remove_copy(index);
        }
    }

    /// Records that an upload failed or was not acknowledged. An origin then sends the block to
    /// another neighbor.
    pub fn record_push_failure(&mut self, node: NodeId, index: u32) {
        if let Some(view) = self.views.get_mut(&node) {
            view.failed_pushes = view.failed_pushes.saturating_add(1);
        }
        if let Some(first_pass) = &mut self.first_pass {
            first_pass.record_failure(index, node);
        }
    }

    /// Removes a neighbor that is gone, and returns its state.
    pub fn drop_view(&mut self, now: Instant, node: NodeId) -> Option<NeighborView> {
        self.set_source_eligibility(node, false);
        self.origin_hold_off.remove(node);
        let view = self.views.remove(&node)?;
        let views = &self.views;
        if let Some(first_pass) = &mut self.first_pass {
            first_pass.remove_neighbor(now, node, &view.have, |index| {
                views.values().any(|view| view.is_eligible_source && view.have.contains(index))
            });
        }
        Some(view)
    }
}
