//! State of one object on this node: the local chunks, the pending requests, and the chunks of each
//! neighbor.
//!
//! A push is a chunk that is sent without a request, and a promise announces a push. The endgame is
//! the phase in which few chunks are missing and all of them are in flight.

use core::time::Duration;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::event::{TransferProgress, WantedObject};
use super::neighbor::smooth;
use super::origin_hold_off::OriginHoldOff;
use super::pending_requests::ChunkRequests;
use super::rarest::RarestFirst;
use super::seeding::FirstPass;
use super::zones::ImportState;
use super::{Bitmap, ObjectId, SwarmMessage};
use crate::chunk::ChunkRef;
use baton_base::backoff::Backoff;
use baton_base::id::NodeId;
use baton_base::rng::Rng;
use baton_base::time::Instant;

/// Expected delay of a promised chunk before any has arrived.
const PUSH_DELAY_INITIAL: Duration = Duration::from_millis(1_000);
/// Age at which a promise counts as late, as (multiple of the usual delay, minimum). With (2, 250
/// ms), twenty receivers on shaped links get a sixth of the chunks twice.
const PUSH_TIMEOUT: (u32, Duration) = (4, Duration::from_millis(1_500));
/// Like [`PUSH_TIMEOUT`], for the endgame, when the links have room for a second copy.
const ENDGAME_PUSH_TIMEOUT: (u32, Duration) = (1, Duration::from_millis(500));
/// Age from which a promise always counts as late.
const PUSH_TIMEOUT_MAX: Duration = Duration::from_secs(10);
/// Maximum number of missing chunks in the endgame. If all of them are in flight, a node waits half
/// as long before it tries another neighbor, because it has nothing else to do.
const ENDGAME_CHUNKS: u32 = 32;
/// Maximum number of consecutive pushes that a neighbor may leave unacknowledged. After that, the
/// neighbor gets chunks of the object only on request.
pub(super) const FAILED_PUSHES_MAX: u32 = 3;
/// Maximum number of senders whose bytes are counted individually.
const SENDERS_MAX: usize = 1_024;

/// Announcements for one neighbor that have not been sent yet.
#[derive(Debug, Default)]
pub(super) struct PendingAnnouncements {
    pub have: Vec<u32>,
    pub owed: Vec<u32>,
    /// Whether one of the chunks came from the neighbor, so that the announcement acknowledges it.
    pub has_ack: bool,
    /// Time at which the announcements are due.
    pub due: Option<Instant>,
    pub last_sent: Option<Instant>,
}

/// State of one neighbor for one object.
#[derive(Debug)]
pub(super) struct NeighborView {
    /// Chunks that the neighbor says it has.
    pub have: Bitmap,
    /// Whether the object was seeded on the neighbor.
    pub origin: bool,
    /// Whether the neighbor's chunks count as available copies. They do unless the neighbor has a
    /// penalty, is suspended for being late, is held off as an origin, or is in a zone from which
    /// this node does not import.
    pub counted: bool,
    /// Chunks that the neighbor requested.
    pub requests: VecDeque<u32>,
    /// Chunks that this node owes to the neighbor, oldest first. Contains each chunk at most once.
    pub owed: VecDeque<u32>,
    /// Number of pushed chunks that the neighbor could not use or never acknowledged, since its
    /// last ack.
    pub failed_pushes: u32,
    pub announcements: PendingAnnouncements,
}

impl NeighborView {
    pub fn new(len: u32) -> Self {
        Self {
            have: Bitmap::empty(len),
            origin: false,
            counted: false,
            requests: VecDeque::new(),
            owed: VecDeque::new(),
            failed_pushes: 0,
            announcements: PendingAnnouncements::default(),
        }
    }

    /// Returns whether chunks wait to be sent to the neighbor.
    pub fn has_work(&self) -> bool {
        !self.requests.is_empty() || !self.owed.is_empty()
    }
}

/// Object that this node wants or serves.
#[derive(Debug)]
pub(super) struct ObjectState {
    pub chunks: Arc<[ChunkRef]>,
    pub have: Bitmap,
    pub origin: bool,
    pub priority: u8,
    pub rarest: RarestFirst,
    pub requests: ChunkRequests,
    pub seeding: Option<FirstPass>,
    /// Whether neighbors may see which chunks are here. An origin hides them until it has sent each
    /// one once.
    pub revealed: bool,
    pub views: BTreeMap<NodeId, NeighborView>,
    /// False if no chunk waits to be sent. Avoids a scan of the many views, which are mostly idle.
    pub may_have_work: bool,
    pub origin_hold_off: OriginHoldOff,
    pub import: ImportState,
    /// Chunks of which this node was the first receiver.
    pub received_first: Bitmap,
    pub progress: TransferProgress,
    push_delay: Duration,
    /// Time at which the neighbors are asked again what they have, if nothing arrives before.
    pub refresh_at: Instant,
    pub refresh: Backoff,
}

impl ObjectState {
    pub fn new(now: Instant, want: WantedObject, refresh: Backoff, rng: &mut Rng) -> Self {
        let WantedObject { chunks, have, origin, priority, .. } = want;
        let origin = origin && have.is_full();
        let bytes = |index: u32| chunks.get(index as usize).map_or(0, |chunk| u64::from(chunk.len));
        let progress = TransferProgress {
            have: have.count(),
            total: have.len(),
            bytes_have: have.iter().map(bytes).sum(),
            bytes_total: chunks.iter().map(|chunk| u64::from(chunk.len)).sum(),
            ..TransferProgress::default()
        };
        Self {
            rarest: RarestFirst::new(&have, rng),
            requests: ChunkRequests::default(),
            seeding: origin.then(|| FirstPass::new(have.len(), rng)),
            revealed: !origin || have.is_empty(),
            views: BTreeMap::new(),
            may_have_work: false,
            origin_hold_off: OriginHoldOff::default(),
            import: ImportState::Unneeded,
            received_first: Bitmap::empty(have.len()),
            progress,
            push_delay: PUSH_DELAY_INITIAL,
            refresh_at: now.after(refresh.delay()),
            refresh,
            chunks,
            have,
            origin,
            priority,
        }
    }

    /// Returns the length of a chunk in bytes, or `None` if there is no such chunk.
    pub fn chunk_len(&self, index: u32) -> Option<u32> {
        self.chunks.get(index as usize).map(|chunk| chunk.len)
    }

    pub fn is_incomplete(&self) -> bool {
        !self.have.is_full()
    }

    /// Returns whether chunks wait to be sent.
    pub fn has_work(&mut self) -> bool {
        let pass = self.seeding.as_ref().is_some_and(|seeding| !seeding.all_sent());
        self.may_have_work = self.may_have_work && self.views.values().any(NeighborView::has_work);
        pass || self.may_have_work
    }

    /// Returns whether a neighbor may request the chunk.
    pub fn serves(&self, index: u32) -> bool {
        self.revealed && self.have.contains(index)
    }

    /// Returns the `Interest` message that lists the local chunks.
    pub fn interest(&self, object: ObjectId, answer: bool) -> SwarmMessage {
        let hidden = || Bitmap::empty(self.have.len());
        let have = if self.revealed { self.have.clone() } else { hidden() };
        SwarmMessage::Interest { object, have, origin: self.origin, answer }
    }

    /// Returns the average length of a chunk, in bytes.
    pub fn average_chunk_len(&self) -> u32 {
        let average = self.progress.bytes_total / u64::from(self.progress.total.max(1));
        u32::try_from(average).unwrap_or(u32::MAX)
    }

    /// Returns the ratio of a chunk's length to the average, at least 1. Timeouts are scaled by it.
    pub fn timeout_scale(&self, len: u32) -> f64 {
        (f64::from(len) / f64::from(self.average_chunk_len().max(1))).max(1.0)
    }

    /// Returns whether few chunks are missing and all of them are in flight.
    pub fn is_endgame(&self) -> bool {
        let missing = self.have.len() - self.have.count();
        missing <= ENDGAME_CHUNKS && self.rarest.nothing_ready()
    }

    /// Records that a promised chunk arrived after `took`.
    pub fn record_push_delay(&mut self, took: Duration) {
        self.push_delay = smooth(self.push_delay, took);
    }

    /// Returns the age from which a promise is late.
    pub fn push_timeout(&self) -> Duration {
        let (factor, least) = if self.is_endgame() { ENDGAME_PUSH_TIMEOUT } else { PUSH_TIMEOUT };
        (self.push_delay * factor).clamp(least, PUSH_TIMEOUT_MAX)
    }

    /// Returns the time from which the oldest promise is late.
    pub fn promise_deadline(&self) -> Option<Instant> {
        self.rarest.oldest_promise().map(|at| at.after(self.push_timeout()))
    }

    /// Counts a chunk that arrived.
    pub fn count_received(&mut self, from: NodeId, len: u32) {
        let progress = &mut self.progress;
        progress.have += 1;
        progress.bytes_have += u64::from(len);
        let known = progress.bytes_received.contains_key(&from);
        if known || progress.bytes_received.len() < SENDERS_MAX {
            *progress.bytes_received.entry(from).or_default() += u64::from(len);
        }
    }

    /// Starts or stops counting a neighbor's chunks as copies.
    pub fn set_counted(&mut self, node: NodeId, counted: bool) {
        let Some(view) = self.views.get_mut(&node) else { return };
        if view.counted == counted {
            return;
        }
        view.counted = counted;
        for index in view.have.iter() {
            if counted {
                self.rarest.add_copy(index);
            } else {
                self.rarest.remove_copy(index);
            }
        }
        if !counted {
            self.rarest.drop_promises_of(node);
        }
    }

    /// Records that a neighbor has a chunk. Returns true if that is new.
    pub fn record_have(&mut self, now: Instant, node: NodeId, index: u32) -> bool {
        let Some(view) = self.views.get_mut(&node) else { return false };
        if !view.have.insert(index) {
            return false;
        }
        if view.counted {
            self.rarest.add_copy(index);
        }
        if let Some(seeding) = &mut self.seeding {
            seeding.record_arrival(now, index, node);
        }
        true
    }

    /// Records that a neighbor does not have a chunk after all.
    pub fn record_missing(&mut self, node: NodeId, index: u32) {
        let Some(view) = self.views.get_mut(&node) else { return };
        if view.have.remove(index) && view.counted {
            self.rarest.remove_copy(index);
        }
    }

    /// Records that an upload failed or was not acknowledged. An origin then sends the chunk to
    /// another neighbor.
    pub fn record_push_failure(&mut self, node: NodeId, index: u32) {
        if let Some(view) = self.views.get_mut(&node) {
            view.failed_pushes = view.failed_pushes.saturating_add(1);
        }
        if let Some(seeding) = &mut self.seeding {
            seeding.record_failure(index, node);
        }
    }

    /// Removes a neighbor that is gone, and returns its state.
    pub fn drop_view(&mut self, now: Instant, node: NodeId) -> Option<NeighborView> {
        self.set_counted(node, false);
        self.origin_hold_off.remove(node);
        let view = self.views.remove(&node)?;
        let views = &self.views;
        if let Some(seeding) = &mut self.seeding {
            seeding.remove_neighbor(now, node, &view.have, |index| {
                views.values().any(|view| view.counted && view.have.contains(index))
            });
        }
        Some(view)
    }
}
