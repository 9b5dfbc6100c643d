//! Chooses between patches and chunks.
//!
//! Only an origin (the node where an object was seeded) makes patches, and only while its link is
//! slower than making them. Other nodes forward the patches that they have received. A neighbor gets
//! patches if it has announced the whole base, and until it has failed to read it.

use core::time::Duration;

use super::event::PatchPolicy;
use super::machine::Swarm;
use super::neighbor::SwarmNeighbor;
use super::{ObjectId, SwarmMessage, TransferUnit};
use crate::chunk::ChunkSet;
use crate::patch::FAST_LINK_RATE;
use baton_base::id::NodeId;
use baton_base::mutant::{self, Mutant};
use baton_base::time::Instant;

/// Plain bytes over which the link's rate is measured. Even a small release has as many.
const SAMPLE_BYTES: u64 = 2 * 1024 * 1024;

/// A fast link counts as slow once it has been busy for this long without a fast sample. One slow
/// sample may only show a busy machine. A pause of this length ends a transfer.
const SLOW_DELAY: Duration = Duration::from_secs(1);

/// Patches are too small to show a link's speed. So after this many patched bytes, one probe goes
/// without patches: soon while the speed is unknown, and then rarely.
const FIRST_PROBE_AFTER_BYTES: u64 = 32 * 1024 * 1024;
const PROBE_AFTER_BYTES: u64 = 1024 * 1024 * 1024;

/// Size of a probe. It covers one whole sample, wherever the samples begin.
const PROBE_BYTES: u64 = 2 * SAMPLE_BYTES;

/// Speed of this node's link, as its uploads as an origin have shown it. It is measured by
/// acknowledgments, because the sockets to many neighbors take a whole small release at once.
#[derive(Debug)]
pub(super) struct LinkSpeed {
    is_fast: bool,
    /// Plain bytes that may still be patched before the next probe, plus those of that probe.
    bytes_until_probe_ends: u64,
    sample_started_at: Instant,
    plain_bytes: u64,
    wire_bytes: u64,
    /// Time of the last fast sample, or the start of the transfer if that is later.
    slow_since: Instant,
    last_ack_at: Option<Instant>,
}

impl LinkSpeed {
    pub fn new() -> Self {
        Self {
            is_fast: false,
            bytes_until_probe_ends: FIRST_PROBE_AFTER_BYTES + PROBE_BYTES,
            sample_started_at: Instant::ZERO,
            plain_bytes: 0,
            wire_bytes: 0,
            slow_since: Instant::ZERO,
            last_ack_at: None,
        }
    }

    fn is_probing(&self) -> bool {
        self.bytes_until_probe_ends <= PROBE_BYTES
    }

    /// Counts an upload that is a patch, or that would be one without a probe.
    fn record_patchable(&mut self, plain_bytes: u32) {
        let bytes_left = self.bytes_until_probe_ends.checked_sub(plain_bytes.into());
        self.bytes_until_probe_ends = bytes_left.unwrap_or(PROBE_AFTER_BYTES + PROBE_BYTES);
    }

    /// Records the acknowledgment of an upload that began at `sent_at`.
    pub fn record_ack(
        &mut self,
        now: Instant,
        sent_at: Instant,
        plain_bytes: u32,
        wire_bytes: u32,
    ) {
        // An upload that began after the last acknowledgment follows a time without any.
        let pause = self.last_ack_at.map_or(SLOW_DELAY, |at| sent_at.since(at));
        if pause >= SLOW_DELAY {
            (self.sample_started_at, self.slow_since) = (sent_at, sent_at);
            (self.plain_bytes, self.wire_bytes) = (0, 0);
        } else {
            self.sample_started_at = self.sample_started_at.after(pause);
            self.slow_since = self.slow_since.after(pause);
        }
        self.last_ack_at = Some(now);
        self.plain_bytes += u64::from(plain_bytes);
        self.wire_bytes += u64::from(wire_bytes);
        if self.plain_bytes >= SAMPLE_BYTES {
            let seconds = now.since(self.sample_started_at).as_secs_f64();
            if self.wire_bytes as f64 >= FAST_LINK_RATE as f64 * seconds {
                (self.is_fast, self.slow_since) = (true, now);
            } else if self.wire_bytes >= self.plain_bytes / 8 {
                // These bytes were hardly patches, so they have probed the link.
                self.bytes_until_probe_ends = PROBE_AFTER_BYTES + PROBE_BYTES;
            }
            (self.sample_started_at, self.plain_bytes, self.wire_bytes) = (now, 0, 0);
        }
        self.is_fast &= now.since(self.slow_since) < SLOW_DELAY;
    }
}

impl Swarm {
    /// Returns whether this node makes patches for the updates that it seeds.
    pub fn prefers_patches(&self) -> bool {
        self.unit == TransferUnit::Block && (!self.link_speed.is_fast || self.has_costly_links())
    }

    /// Returns whether bytes matter more than time, because they count against a limit or leave the
    /// zone. All neighbors count, because any receiver passes a block on to the others.
    fn has_costly_links(&self) -> bool {
        self.bandwidth.upload.is_some() || self.neighbors.values().any(SwarmNeighbor::is_costly)
    }

    /// Decides whether `plain_bytes` of an object go to a neighbor as a patch.
    pub(super) fn choose_patch(
        &mut self,
        object_id: ObjectId,
        to: NodeId,
        plain_bytes: u32,
    ) -> Option<PatchPolicy> {
        let object = self.objects.get(&object_id).filter(|_| self.unit == TransferUnit::Block)?;
        let base = object.patch_base?;
        let base_view =
            self.objects.get(&ObjectId { release: base, ..object_id })?.views.get(&to)?;
        if !base_view.have.is_full() || object.views.get(&to)?.refuses_patches {
            return None;
        }
        if !object.is_origin && !mutant::active(Mutant::PatchByAnybody) {
            return Some(PatchPolicy::Forward { base });
        }
        if !self.prefers_patches() {
            return None;
        }
        self.link_speed.record_patchable(plain_bytes);
        (!self.link_speed.is_probing() || self.has_costly_links())
            .then_some(PatchPolicy::Make { base })
    }

    /// Handles a patch whose base is gone or damaged here: the node asks all neighbors for chunks
    /// from now on. The sender is not to blame.
    pub(super) fn on_base_unusable(&mut self, object_id: ObjectId, chunks: ChunkSet, from: NodeId) {
        let Some(object) = self.objects.get_mut(&object_id) else { return };
        let Some(index) = object.blocks.block_of(chunks.first()) else { return };
        object.missing_blocks.drop_promises_of(from);
        if !core::mem::replace(&mut object.refuses_patches, true) {
            let interest = object.interest(object_id, false);
            for to in Vec::from_iter(object.views.keys().copied()) {
                self.send(to, interest.clone());
            }
        }
        self.send(from, SwarmMessage::Refuse { object: object_id, indexes: vec![index] });
        self.end_request(object_id, index, from);
    }
}
