//! What gossip tracks for each neighbor: the release headers that it has, and its rate limits.
//!
//! A digest is a hash of the ids of all headers that a node has. A head is a node's position in the
//! log.

use core::time::Duration;
use std::collections::BTreeSet;

use crate::gossip::LogHead;
use crate::gossip::header_store::HEADERS_MAX;
use baton_base::backoff::Backoff;
use baton_base::id::ReleaseId;
use baton_base::time::Instant;

const RATE_LIMIT_WINDOW: Duration = Duration::from_secs(5);

/// Maximum number of messages in one [`RATE_LIMIT_WINDOW`]. An honest neighbor sends at most a
/// quarter of this: a head and a list every 20 ms, a digest each second, and responses to requests.
const MESSAGES_MAX: usize = 2000;

/// Maximum number of unrequested new headers in one [`RATE_LIMIT_WINDOW`]. A node pushes only
/// headers that are published on it, and users do not publish twenty releases a second.
const PUSHED_MAX: usize = 100;

/// Maximum bytes of headers sent to a neighbor in one [`RATE_LIMIT_WINDOW`], because a short
/// request may ask for many headers. The neighbor can request the rest later.
const SENT_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Maximum number of ids remembered as known to a neighbor: twice what it can store, because it
/// evicts some.
const KNOWN_MAX: usize = 2 * HEADERS_MAX;

/// Backoff for resending the list of ids while the same two digests differ. If one of two nodes
/// rejects a header, their digests differ permanently. The first delay is slightly shorter than the
/// digest interval, so that the next digest repairs a lost list.
const ID_LIST_BACKOFF: Backoff = Backoff::new(Duration::from_millis(900), Duration::from_secs(10));

/// Maximum number of consecutive digests that are skipped for a neighbor that agrees. It still gets
/// one every 3.6 s, and membership considers a node unreachable after 5 s.
const SKIPPED_DIGESTS_MAX: u32 = 2;

/// Pair of differing digests for which a list of ids was sent.
#[derive(Clone, Copy, Debug)]
struct DigestMismatch {
    our_digest: [u8; 32],
    their_digest: [u8; 32],
    not_before: Instant,
    backoff: Backoff,
}

#[derive(Debug)]
pub(super) struct GossipNeighbor {
    /// Head that the neighbor last reported.
    pub(super) head: LogHead,
    pub(super) digest: Option<[u8; 32]>,
    /// Number of consecutive digests that were skipped for this neighbor.
    skipped_digests: u32,
    known_releases: BTreeSet<ReleaseId>,
    last_mismatch: Option<DigestMismatch>,
    window_start: Instant,
    messages_in_window: usize,
    pushes_in_window: usize,
    bytes_sent_in_window: usize,
    reported_in_window: bool,
}

impl GossipNeighbor {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            head: LogHead::default(),
            digest: None,
            skipped_digests: 0,
            known_releases: BTreeSet::new(),
            last_mismatch: None,
            window_start: now,
            messages_in_window: 0,
            pushes_in_window: 0,
            bytes_sent_in_window: 0,
            reported_in_window: false,
        }
    }

    /// Counts a message. Returns false if it exceeds the budget.
    pub(super) fn allow_message(&mut self, now: Instant) -> bool {
        if now.since(self.window_start) >= RATE_LIMIT_WINDOW {
            self.window_start = now;
            (self.messages_in_window, self.pushes_in_window, self.bytes_sent_in_window) = (0, 0, 0);
            self.reported_in_window = false;
        }
        self.messages_in_window += 1;
        self.messages_in_window <= MESSAGES_MAX
    }

    /// Counts a header that was not requested. Returns false if it exceeds the budget.
    pub(super) fn allow_push(&mut self) -> bool {
        self.pushes_in_window += 1;
        self.pushes_in_window <= PUSHED_MAX
    }

    /// Counts header bytes requested by the neighbor. Returns false if they exceed the budget.
    pub(super) fn allow_bytes(&mut self, bytes: usize) -> bool {
        self.bytes_sent_in_window = self.bytes_sent_in_window.saturating_add(bytes);
        self.bytes_sent_in_window <= SENT_BYTES_MAX
    }

    /// Returns whether to report a violation by this neighbor: only the first one in each window.
    pub(super) fn should_report(&mut self) -> bool {
        !core::mem::replace(&mut self.reported_in_window, true)
    }

    pub(super) fn knows(&self, release: ReleaseId) -> bool {
        self.known_releases.contains(&release)
    }

    pub(super) fn mark_known(&mut self, release: ReleaseId) {
        if self.known_releases.len() >= KNOWN_MAX {
            self.known_releases.clear();
        }
        self.known_releases.insert(release);
    }

    /// Returns whether the neighbor gets a digest this time. A neighbor with a different digest or
    /// head always does. A neighbor that agrees gets every third digest as a heartbeat. With
    /// `many_neighbors` the log index is not compared, because the leader and all other neighbors
    /// report it too.
    pub(super) fn should_send_digest(
        &mut self,
        our_digest: [u8; 32],
        head: LogHead,
        many_neighbors: bool,
    ) -> bool {
        let same_log = match many_neighbors {
            true => (self.head.term, self.head.leader) == (head.term, head.leader),
            false => self.head == head,
        };
        let skip = self.digest == Some(our_digest)
            && same_log
            && self.skipped_digests < SKIPPED_DIGESTS_MAX;
        self.skipped_digests = if skip { self.skipped_digests + 1 } else { 0 };
        !skip
    }

    /// Returns whether to send the list of ids. For the same difference, lists are sent less and
    /// less often.
    pub(super) fn should_send_ids(
        &mut self,
        now: Instant,
        our_digest: [u8; 32],
        their_digest: [u8; 32],
    ) -> bool {
        if our_digest == their_digest {
            return false;
        }
        let repeated_mismatch = self.last_mismatch.filter(|mismatch| {
            (mismatch.our_digest, mismatch.their_digest) == (our_digest, their_digest)
        });
        if repeated_mismatch.is_some_and(|it| now < it.not_before) {
            return false;
        }
        let mut backoff = repeated_mismatch.map_or(ID_LIST_BACKOFF, |it| it.backoff);
        let not_before = now.after(backoff.fail());
        self.last_mismatch = Some(DigestMismatch { our_digest, their_digest, not_before, backoff });
        true
    }
}
