//! State and message budget of a neighbor.

use core::time::Duration;
use std::collections::BTreeSet;

use crate::gossip::Head;
use crate::gossip::header_store::HEADERS_MAX;
use baton_base::backoff::Backoff;
use baton_base::id::ReleaseId;
use baton_base::time::Instant;

/// Period after which the budgets of a neighbor start anew.
const WINDOW: Duration = Duration::from_secs(5);

/// Messages in one [`WINDOW`]. An honest neighbor sends at most a quarter of this: a head and a list each 20 ms, a
/// digest each second, and answers to requests.
const MESSAGES_MAX: usize = 2000;

/// Unrequested new headers in one [`WINDOW`]. A node pushes only headers that are published on it, and people do not
/// publish twenty releases a second.
const PUSHED_MAX: usize = 100;

/// Bytes of headers sent to a neighbor in one [`WINDOW`], because a short request may ask for many of them. The
/// neighbor can ask again for the rest.
const GIVEN_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Ids remembered as known to a neighbor: twice what it can have at a time, because it forgets some.
const KNOWN_MAX: usize = 2 * HEADERS_MAX;

/// Pauses between lists for the same difference. The first is slightly shorter than the pause between two digests, so
/// that the next digest makes up for a lost list. If one of two nodes refuses a header, they differ permanently.
const COMPARE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(900), Duration::from_secs(10));

/// Maximum number of consecutive digests that are withheld from a neighbor that agrees. It still gets one every 3.6 s, and
/// membership considers a node silent after 5 s.
const SPARED_MAX: u32 = 2;

/// Difference for which a list was sent.
#[derive(Clone, Copy, Debug)]
struct Compared {
    ours: [u8; 32],
    theirs: [u8; 32],
    not_before: Instant,
    backoff: Backoff,
}

#[derive(Debug)]
pub(super) struct GossipNeighbor {
    /// Head that the neighbor last reported.
    pub(super) head: Head,
    pub(super) digest: Option<[u8; 32]>,
    /// Number of last digests not sent to it.
    spared: u32,
    knows: BTreeSet<ReleaseId>,
    compared: Option<Compared>,
    since: Instant,
    messages: usize,
    pushed: usize,
    given_bytes: usize,
    scolded: bool,
}

impl GossipNeighbor {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            head: Head::default(),
            digest: None,
            spared: 0,
            knows: BTreeSet::new(),
            compared: None,
            since: now,
            messages: 0,
            pushed: 0,
            given_bytes: 0,
            scolded: false,
        }
    }

    /// Counts a message. Returns false if it exceeds the budget.
    pub(super) fn may_speak(&mut self, now: Instant) -> bool {
        if now.since(self.since) >= WINDOW {
            self.since = now;
            (self.messages, self.pushed, self.given_bytes) = (0, 0, 0);
            self.scolded = false;
        }
        self.messages += 1;
        self.messages <= MESSAGES_MAX
    }

    /// Counts a header that was not requested. Returns false if it exceeds the budget.
    pub(super) fn may_push(&mut self) -> bool {
        self.pushed += 1;
        self.pushed <= PUSHED_MAX
    }

    /// Counts header bytes requested by the neighbor. Returns false if they exceed the budget.
    pub(super) fn may_have(&mut self, bytes: usize) -> bool {
        self.given_bytes = self.given_bytes.saturating_add(bytes);
        self.given_bytes <= GIVEN_BYTES_MAX
    }

    /// Returns whether to report a violation by this neighbor: only the first one in each window.
    pub(super) fn penalize(&mut self) -> bool {
        !core::mem::replace(&mut self.scolded, true)
    }

    pub(super) fn knows(&self, release: ReleaseId) -> bool {
        self.knows.contains(&release)
    }

    pub(super) fn learns(&mut self, release: ReleaseId) {
        if self.knows.len() >= KNOWN_MAX {
            self.knows.clear();
        }
        self.knows.insert(release);
    }

    /// Returns whether the neighbor gets a digest this time. A neighbor with another digest or head always does. One
    /// that agrees gets every third digest as a heartbeat. In a `crowd` the log index is
    /// not compared, because the leader and all other neighbors report it too.
    pub(super) fn is_due(&mut self, ours: [u8; 32], head: Head, crowd: bool) -> bool {
        let same_log = match crowd {
            true => (self.head.term, self.head.leader) == (head.term, head.leader),
            false => self.head == head,
        };
        let spared = self.digest == Some(ours) && same_log && self.spared < SPARED_MAX;
        self.spared = if spared { self.spared + 1 } else { 0 };
        !spared
    }

    /// Returns whether to send the list of ids. For the same difference, lists are sent less and less often.
    pub(super) fn compares(&mut self, now: Instant, ours: [u8; 32], theirs: [u8; 32]) -> bool {
        if ours == theirs {
            return false;
        }
        let same = self.compared.filter(|it| (it.ours, it.theirs) == (ours, theirs));
        if same.is_some_and(|it| now < it.not_before) {
            return false;
        }
        let mut backoff = same.map_or(COMPARE_BACKOFF, |it| it.backoff);
        let not_before = now.after(backoff.fail());
        self.compared = Some(Compared { ours, theirs, not_before, backoff });
        true
    }
}
