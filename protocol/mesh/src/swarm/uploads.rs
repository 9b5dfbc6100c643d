//! Tracks the uploads in progress from this node, and limits how many run at once.
//!
//! Each upload occupies a slot. A slot is divided into parts, so that several small blocks can
//! share one.

use core::time::Duration;
use std::collections::BTreeMap;

use super::ObjectId;
use super::neighbor::smooth;
use crate::chunk::ChunkSet;
use baton_base::id::NodeId;
use baton_base::time::Instant;

/// Maximum number of simultaneous uploads: enough that receivers of unequal speed keep the uplink
/// full, few enough that a block soon arrives and can be passed on. In the simulated network of
/// this module's tests (20 receivers, 512 blocks), 8 take 1.14 to 1.17 times the lower bound, 12
/// take 1.10, 16 take 1.11.
pub(super) const UPLOADS_MAX: u32 = 12;
/// Maximum number of simultaneous uploads before any has ended. Nothing else uses the uplink yet,
/// so a few fill it and the first blocks arrive sooner. The limit grows by one for every two
/// uploads that end.
const UPLOADS_INITIAL: u32 = 2;
/// Maximum number of simultaneous uploads including stalled ones, which do not use the uplink.
const UPLOADS_HARD_MAX: u32 = 32;
/// An upload counts as stalled once it has taken this many times the typical duration.
const STALL_FACTOR: u32 = 4;
/// Minimum duration after which an upload counts as stalled.
const STALL_DURATION_MIN: Duration = Duration::from_millis(200);
/// Assumed duration of an upload before any has ended.
const TYPICAL_DURATION_INITIAL: Duration = Duration::from_millis(500);

/// Parts into which the slot of an upload is divided. The limits above count whole slots.
pub(super) const SLOT_PARTS: u32 = 16;
/// A small block occupies one part for each this many bytes. With only twelve files of 4 KiB at a
/// time, a fast link would be idle, and each thread that handles them would wake up for just a few.
const PART_BYTES: u32 = 4 * 1024;
/// Size from which an upload takes a whole slot.
const WHOLE_SLOT_BYTES_MIN: u32 = 16 * 1024;

/// Returns the parts of a slot that the upload of a block takes.
pub(super) fn slot_parts(bytes: u32) -> u32 {
    if bytes < WHOLE_SLOT_BYTES_MIN { bytes.div_ceil(PART_BYTES).max(1) } else { SLOT_PARTS }
}

/// Receiver, object and block index of an upload.
pub(super) type UploadKey = (NodeId, ObjectId, u32);

#[derive(Clone, Copy, Debug)]
pub(super) struct RunningUpload {
    pub started_at: Instant,
    /// Parts of a slot that the upload takes.
    pub parts: u32,
    pub chunks: ChunkSet,
}

/// Uploads in progress.
#[derive(Debug)]
pub(super) struct Uploads {
    running: BTreeMap<UploadKey, RunningUpload>,
    /// Sum of their parts.
    occupied_parts: u32,
    /// Parts by start time, so that each event can find the stalled uploads quickly among hundreds
    /// of small files.
    parts_by_start_time: BTreeMap<Instant, u32>,
    typical_duration: Duration,
    ended_count: u32,
}

impl Uploads {
    pub fn new() -> Self {
        Self {
            running: BTreeMap::new(),
            occupied_parts: 0,
            parts_by_start_time: BTreeMap::new(),
            typical_duration: TYPICAL_DURATION_INITIAL,
            ended_count: 0,
        }
    }

    /// Returns whether another upload may start.
    pub fn has_slot(&self, now: Instant) -> bool {
        let limit = UPLOADS_MAX.min(UPLOADS_INITIAL + self.ended_count / 2) * SLOT_PARTS;
        if self.occupied_parts < limit {
            return true;
        }
        let stall_time = (self.typical_duration * STALL_FACTOR).max(STALL_DURATION_MIN);
        let stalled = self
            .parts_by_start_time
            .iter()
            .take_while(|(started_at, _)| now.since(**started_at) >= stall_time);
        let active_parts = self.occupied_parts - stalled.map(|(_, parts)| parts).sum::<u32>();
        active_parts < limit && self.occupied_parts < UPLOADS_HARD_MAX * SLOT_PARTS
    }

    pub fn start(&mut self, now: Instant, key: UploadKey, parts: u32, chunks: ChunkSet) {
        self.running.insert(key, RunningUpload { started_at: now, parts, chunks });
        self.occupied_parts += parts;
        *self.parts_by_start_time.entry(now).or_default() += parts;
    }

    pub fn contains(&self, key: &UploadKey) -> bool {
        self.running.contains_key(key)
    }

    /// Removes an upload that was sent, and records its duration. Returns its parts if it was in
    /// progress.
    pub fn finish(&mut self, now: Instant, key: &UploadKey) -> Option<u32> {
        let upload = self.end(key)?;
        self.typical_duration = smooth(self.typical_duration, now.since(upload.started_at));
        Some(upload.parts)
    }

    /// Removes an upload, sent or not. Returns it if it was in progress.
    pub fn end(&mut self, key: &UploadKey) -> Option<RunningUpload> {
        let upload @ RunningUpload { started_at, parts, .. } = self.running.remove(key)?;
        self.occupied_parts -= parts;
        if let Some(remaining_parts @ 1..) = self
            .parts_by_start_time
            .remove(&started_at)
            .map(|parts_at_start_time| parts_at_start_time - parts)
        {
            self.parts_by_start_time.insert(started_at, remaining_parts);
        }
        self.ended_count = self.ended_count.saturating_add(1);
        Some(upload)
    }

    pub fn matching(&self, predicate: impl Fn(&UploadKey) -> bool) -> Vec<UploadKey> {
        self.running.keys().filter(|key| predicate(key)).copied().collect()
    }

    pub fn is_empty(&self) -> bool {
        self.running.is_empty()
    }

    /// Returns the parts of slots that are taken.
    pub fn occupied_parts(&self) -> u32 {
        self.occupied_parts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stalled_uploads_free_their_slots_up_to_the_hard_limit() {
        let object = super::super::tests::object();
        let mut uploads = Uploads::new();
        let mut now = Instant::ZERO;
        let mut started = 0;
        for _ in 0..20 {
            while uploads.has_slot(now) {
                uploads.start(
                    now,
                    (NodeId([0; 32]), object, started),
                    SLOT_PARTS,
                    ChunkSet::single(0),
                );
                started += 1;
            }
            now = now.after(TYPICAL_DURATION_INITIAL * STALL_FACTOR);
        }
        assert_eq!(started, 32);
        assert!(uploads.end(&(NodeId([0; 32]), object, 0)).is_some() && !uploads.is_empty());
    }

    #[test]
    fn small_files_share_a_slot() {
        let at_once = |bytes| {
            let (mut uploads, mut started) = (Uploads::new(), 0);
            while uploads.has_slot(Instant::ZERO) {
                let key = (NodeId([0; 32]), super::super::tests::object(), started);
                uploads.start(Instant::ZERO, key, slot_parts(bytes), ChunkSet::single(0));
                started += 1;
            }
            started
        };
        assert_eq!([1, 4096, 8000, 16_384, 1 << 20].map(at_once), [32, 32, 16, 2, 2]);
    }
}
