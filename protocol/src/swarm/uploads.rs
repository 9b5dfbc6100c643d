//! Uploads in progress from this node.

use core::time::Duration;
use std::collections::BTreeMap;

use super::ObjectId;
use super::neighbor::blend;
use crate::id::NodeId;
use crate::time::Instant;

/// Maximum number of simultaneous uploads: enough that receivers of unequal speed keep the uplink full, few
/// enough that a chunk soon arrives and can be passed on. In the simulated network of this module's tests (20
/// receivers, 512 chunks), 8 take 1.14 to 1.17 times the lower bound, 12 take 1.10, 16 take 1.11.
pub(super) const UPLOADS_MAX: usize = 12;
/// Maximum number of simultaneous uploads before any has ended. Nothing else uses the uplink yet, so a few
/// fill it and the first chunks arrive sooner. The limit grows by one for every two uploads that end.
const UPLOADS_FIRST: usize = 2;
/// Maximum number of simultaneous uploads including crawling ones, which do not use the uplink.
const UPLOADS_HARD_MAX: usize = 32;
/// An upload is crawling once it has taken this many times the typical duration.
const CRAWLS_AT: u32 = 4;
/// Minimum duration of a crawling upload.
const CRAWLS_MIN: Duration = Duration::from_millis(200);
/// Assumed duration of an upload before any has ended.
const TYPICAL_FIRST: Duration = Duration::from_millis(500);

/// Receiver, object and chunk index of an upload.
pub(super) type UploadKey = (NodeId, ObjectId, u32);

/// Uploads in progress.
#[derive(Debug)]
pub(super) struct Uploads {
    running: BTreeMap<UploadKey, Instant>,
    typical: Duration,
    ended: usize,
}

impl Uploads {
    pub fn new() -> Self {
        Self { running: BTreeMap::new(), typical: TYPICAL_FIRST, ended: 0 }
    }

    /// Returns whether another upload may start.
    pub fn has_slot(&self, now: Instant) -> bool {
        let limit = UPLOADS_MAX.min(UPLOADS_FIRST + self.ended / 2);
        if self.running.len() < limit {
            return true;
        }
        let crawls = (self.typical * CRAWLS_AT).max(CRAWLS_MIN);
        let brisk = self.running.values().filter(|began| now.since(**began) < crawls).count();
        brisk < limit && self.running.len() < UPLOADS_HARD_MAX
    }

    pub fn start(&mut self, now: Instant, key: UploadKey) {
        self.running.insert(key, now);
    }

    pub fn contains(&self, key: &UploadKey) -> bool {
        self.running.contains_key(key)
    }

    /// Removes an upload, sent or not. Returns true if it was in progress.
    pub fn end(&mut self, key: &UploadKey) -> bool {
        self.finish_at(key).is_some()
    }

    /// Removes an upload that was sent, and records its duration. Returns true if it was in progress.
    pub fn finish(&mut self, now: Instant, key: &UploadKey) -> bool {
        let Some(began) = self.finish_at(key) else { return false };
        self.typical = blend(self.typical, now.since(began));
        true
    }

    fn finish_at(&mut self, key: &UploadKey) -> Option<Instant> {
        let began = self.running.remove(key)?;
        self.ended = self.ended.saturating_add(1);
        Some(began)
    }

    /// Returns the uploads that satisfy `wanted`.
    pub fn matching(&self, wanted: impl Fn(&UploadKey) -> bool) -> Vec<UploadKey> {
        self.running.keys().filter(|key| wanted(key)).copied().collect()
    }

    pub fn is_empty(&self) -> bool {
        self.running.is_empty()
    }

    pub fn len(&self) -> usize {
        self.running.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uploads_that_crawl_leave_room_for_others_up_to_a_bound() {
        let object = super::super::tests::object();
        let mut uploads = Uploads::new();
        let mut now = Instant::ZERO;
        let mut started = 0;
        for _ in 0..20 {
            while uploads.has_slot(now) {
                uploads.start(now, (NodeId([0; 32]), object, started));
                started += 1;
            }
            now = now.after(TYPICAL_FIRST * CRAWLS_AT);
        }
        assert_eq!(started, 32);
        assert!(uploads.end(&(NodeId([0; 32]), object, 0)) && !uploads.is_empty());
    }
}
