//! First pass of an origin: each chunk is sent once before any is sent twice.
//!
//! The first receiver of a chunk owes it to all others (Mutualcast: Li, Chou, Zhang, "Mutualcast: an
//! efficient mechanism for one-to-many content distribution", 2005). So the next chunk goes to the receiver
//! that has the least left to pass on, and to none that takes much longer than the others.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use super::Bitmap;
use super::neighbor::blend;
use baton_base::collect::CollectTree as _;
use baton_base::id::NodeId;
use baton_base::rng::Rng;
use baton_base::time::Instant;

/// Multiple of the median turnaround from which on a receiver is too slow to be a first receiver.
const SLOW_FACTOR: u32 = 3;
/// Minimum turnaround of a slow receiver. Scheduling and batched announcements take as long.
const SLOW_MIN: Duration = Duration::from_millis(500);
/// A chunk is turned around once at most one in this many of the nodes that lacked it still lacks it. The
/// first receiver is not to blame for the slowest nodes.
const TURNED_FRACTION: u32 = 4;
/// A receiver lags if the median one is ahead of it by one in so many of the chunks sent so far, and by at least so many chunks.
const LAG: (u32, u32) = (4, 32);

/// Chunk that its first receiver has to pass on.
#[derive(Debug)]
struct Entrusted {
    to: NodeId,
    at: Instant,
    /// Number of neighbors that lacked the chunk when it was sent, without the first receiver.
    of: u32,
    /// Number of these neighbors that have not announced the chunk yet.
    lacking: u32,
    /// Whether `to` has confirmed the chunk.
    received: bool,
    /// Whether `to` was late already, so that no better receiver lacked the chunk.
    is_last_resort: bool,
}

impl Entrusted {
    fn turned(&self) -> bool {
        self.received && self.lacking <= self.of / TURNED_FRACTION
    }
}

/// State of one first receiver.
#[derive(Debug, Default)]
struct Receiver {
    /// Number of copies that the receiver still has to pass on, over all its chunks.
    debt: u64,
    /// Smoothed time until most nodes have a chunk of this receiver.
    turnaround: Option<Duration>,
    /// Smoothed time until the receiver confirms a chunk.
    receipt: Option<Duration>,
    /// Whether a chunk was taken back from the receiver, which has confirmed none since.
    is_late: bool,
    /// Chunks of this receiver that are not turned around yet, oldest first.
    open: BTreeSet<(Instant, u32)>,
}

impl Receiver {
    /// Returns the turnaround time, taking into account how long the oldest open chunk has taken so far.
    fn pace(&self, now: Instant) -> Option<Duration> {
        let open = self.open.first().map(|(at, _)| now.since(*at));
        self.turnaround.map_or(open, |past| Some(open.map_or(past, |open| past.max(open))))
    }
}

/// First pass of an origin: the unsent chunks, and what became of the others.
#[derive(Debug)]
pub(super) struct Seeding {
    unsent: BTreeSet<u32>,
    /// Position at which to go on. Random at first, so that two origins of one object begin with different chunks.
    start: u32,
    /// Number of chunks that were entrusted so far.
    sent: u32,
    entrusted: BTreeMap<u32, Entrusted>,
    /// Chunks that were sent and that their first receiver has not confirmed, oldest first.
    unconfirmed: BTreeSet<(Instant, u32)>,
    receivers: BTreeMap<NodeId, Receiver>,
}

impl Seeding {
    pub fn new(chunks: u32, rng: &mut Rng) -> Self {
        Self {
            unsent: (0..chunks).collect_set(),
            start: u32::try_from(rng.below(u64::from(chunks))).unwrap_or(0),
            sent: 0,
            entrusted: BTreeMap::new(),
            unconfirmed: BTreeSet::new(),
            receivers: BTreeMap::new(),
        }
    }

    /// Returns whether every chunk was sent. Some may still be on their way.
    pub fn all_sent(&self) -> bool {
        self.unsent.is_empty()
    }

    /// Returns whether every chunk has reached its first receiver.
    pub fn is_done(&self) -> bool {
        self.unsent.is_empty() && self.unconfirmed.is_empty()
    }

    fn in_order(&self) -> impl Iterator<Item = u32> + '_ {
        self.unsent.range(self.start..).chain(self.unsent.range(..self.start)).copied()
    }

    /// Returns the next unsent chunk that satisfies `fits`.
    pub fn find(&self, fits: impl Fn(u32) -> bool) -> Option<u32> {
        self.in_order().find(|index| fits(*index))
    }

    /// Skips the next chunks that no neighbor accepts without a request. Nodes that lack them request them after
    /// the first pass. One call skips them all, because no later event may come to skip the rest. They are nearly
    /// all chunks if little has changed since the last release.
    pub fn skip_while(&mut self, needless: impl Fn(u32) -> bool) {
        let needless: Vec<u32> = self.in_order().take_while(|index| needless(*index)).collect();
        needless.iter().for_each(|index| {
            self.unsent.remove(index);
        });
    }

    /// Records that the chunk goes to `to`, which owes it to `lacking` others.
    pub fn entrust(&mut self, now: Instant, index: u32, to: NodeId, lacking: u32) {
        self.unsent.remove(&index);
        self.start = index + 1;
        self.settle(index);
        self.sent = self.sent.saturating_add(1);
        let is_last_resort = self.receivers.get(&to).is_some_and(|it| it.is_late);
        let entrusted =
            Entrusted { to, at: now, of: lacking, lacking, received: false, is_last_resort };
        self.entrusted.insert(index, entrusted);
        self.unconfirmed.insert((now, index));
        let receiver = self.receivers.entry(to).or_default();
        receiver.debt += u64::from(lacking);
        receiver.open.insert((now, index));
    }

    /// Returns the number of copies that a receiver still has to pass on.
    pub fn debt(&self, node: NodeId) -> u64 {
        self.receivers.get(&node).map_or(0, |receiver| receiver.debt)
    }

    /// Returns the turnaround time above which a receiver is slow.
    pub fn slow_from(&self, now: Instant) -> Duration {
        let paces = self.receivers.values().filter_map(|receiver| receiver.pace(now));
        (median(paces).unwrap_or_default() * SLOW_FACTOR).max(SLOW_MIN)
    }

    /// Returns whether a receiver is late with a receipt, or takes longer than `slow_from` to turn a chunk around.
    pub fn is_slow(&self, now: Instant, node: NodeId, slow_from: Duration) -> bool {
        let is_slow =
            |it: &Receiver| it.is_late || it.pace(now).is_some_and(|pace| pace > slow_from);
        self.receivers.get(&node).is_some_and(is_slow)
    }

    /// Returns the number of chunks below which a receiver lags, given those of all receivers. Its turnaround does not show that,
    /// because others pass its chunks on. But its link is full, and a chunk would wait there while all others need it.
    pub fn lags_below(&self, counts: impl Iterator<Item = u32>) -> u32 {
        median(counts).unwrap_or_default().saturating_sub((self.sent / LAG.0).max(LAG.1))
    }

    /// Records that the neighbor `at` has the chunk.
    pub fn arrived(&mut self, now: Instant, index: u32, at: NodeId) {
        let Some(entrusted) = self.entrusted.get_mut(&index) else { return };
        let receiver = self.receivers.entry(entrusted.to).or_default();
        if entrusted.to == at {
            self.unconfirmed.remove(&(entrusted.at, index));
            let took = now.since(entrusted.at);
            receiver.receipt = Some(receiver.receipt.map_or(took, |old| blend(old, took)));
            (entrusted.received, receiver.is_late) = (true, false);
        } else if entrusted.lacking > 0 {
            entrusted.lacking -= 1;
            receiver.debt -= 1;
        }
        if entrusted.turned() && receiver.open.remove(&(entrusted.at, index)) {
            let took = now.since(entrusted.at);
            receiver.turnaround = Some(receiver.turnaround.map_or(took, |old| blend(old, took)));
        }
        if entrusted.lacking == 0 && entrusted.received {
            self.entrusted.remove(&index);
        }
    }

    /// Forgets the first receiver of a chunk.
    fn settle(&mut self, index: u32) {
        let Some(old) = self.entrusted.remove(&index) else { return };
        self.unconfirmed.remove(&(old.at, index));
        if let Some(receiver) = self.receivers.get_mut(&old.to) {
            receiver.debt -= u64::from(old.lacking);
            receiver.open.remove(&(old.at, index));
        }
    }

    /// Records that the chunk did not reach its first receiver and must be sent again.
    pub fn failed(&mut self, index: u32, to: NodeId) {
        if self.entrusted.get(&index).is_some_and(|it| it.to == to && !it.received) {
            self.settle(index);
            self.unsent.insert(index);
        }
    }

    /// Takes an overdue chunk back from its first receiver once every chunk was sent, so that it goes to
    /// another one. Returns the chunk and that receiver.
    pub fn take_back(&mut self, now: Instant) -> Option<(u32, NodeId)> {
        let index = self.overdue_at(now).filter(|(at, _)| *at <= now)?.1;
        let to = self.entrusted.get(&index)?.to;
        let turnaround = now.since(self.entrusted.get(&index)?.at);
        self.failed(index, to);
        let receiver = self.receivers.entry(to).or_default();
        receiver.turnaround = receiver.turnaround.max(Some(turnaround));
        // If the origin's own link is the cause, the next receivers get more time.
        (receiver.receipt, receiver.is_late) = (receiver.receipt.max(Some(turnaround)), true);
        Some((index, to))
    }

    /// Returns the oldest unconfirmed chunk and the time at which to take it back, once all chunks are sent.
    pub fn overdue_at(&self, now: Instant) -> Option<(Instant, u32)> {
        let &(at, index) = self.unconfirmed.first().filter(|_| self.all_sent())?;
        let entrusted = self.entrusted.get(&index)?;
        // A turnaround takes several times as long as a receipt, and among few receivers it grows with this very wait.
        let others = self.receivers.iter().filter(|(node, _)| **node != entrusted.to);
        let usual =
            median(others.filter_map(|(_, it)| it.receipt)).filter(|_| !entrusted.is_last_resort);
        let patience = usual.map_or(Duration::MAX, |it| (it * SLOW_FACTOR).max(SLOW_MIN));
        Some((at.after(patience.min(self.slow_from(now))), index))
    }

    /// Removes a neighbor that is gone and had `have`. Its chunks are sent again unless `elsewhere` is true for them.
    pub fn gone(
        &mut self,
        now: Instant,
        node: NodeId,
        have: &Bitmap,
        elsewhere: impl Fn(u32) -> bool,
    ) {
        let open: Vec<(u32, NodeId)> =
            self.entrusted.iter().map(|(&index, it)| (index, it.to)).collect();
        for (index, to) in open {
            if to != node && !have.contains(index) {
                self.arrived(now, index, node);
            } else if to == node {
                self.settle(index);
                if !elsewhere(index) {
                    self.unsent.insert(index);
                }
            }
        }
        self.receivers.remove(&node);
    }
}

/// Returns the middle value, or the higher one of the two in the middle.
fn median<T: Copy + Ord>(values: impl Iterator<Item = T>) -> Option<T> {
    let mut values = Vec::from_iter(values);
    values.sort_unstable();
    values.get(values.len() / 2).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeId = NodeId([1; 32]);
    const B: NodeId = NodeId([2; 32]);
    const C: NodeId = NodeId([3; 32]);

    fn ms(millis: u64) -> Instant {
        Instant::from_micros(millis * 1_000)
    }

    #[test]
    fn debts_shrink_as_the_others_get_the_chunk() {
        let mut seeding = Seeding::new(2, &mut Rng::new(1));
        seeding.entrust(ms(0), 0, A, 2);
        assert_eq!(seeding.debt(A), 2);
        seeding.arrived(ms(1), 0, A);
        assert_eq!(seeding.debt(A), 2, "its own copy pays nothing back");
        seeding.arrived(ms(1), 0, B);
        assert_eq!(seeding.debt(A), 1);
        assert_eq!(seeding.in_order().collect::<Vec<_>>(), vec![1]);
    }

    #[test]
    fn what_a_lost_receiver_alone_had_goes_out_again() {
        let mut seeding = Seeding::new(3, &mut Rng::new(1));
        seeding.entrust(ms(0), 0, A, 1);
        seeding.entrust(ms(0), 1, A, 1);
        seeding.entrust(ms(0), 2, B, 1);
        assert!(seeding.all_sent() && !seeding.is_done());
        seeding.gone(ms(1), A, &Bitmap::empty(3), |index| index == 0);
        assert_eq!(seeding.in_order().collect::<Vec<_>>(), vec![1]);
        assert_eq!((seeding.debt(A), seeding.debt(B)), (0, 0));
    }

    #[test]
    fn one_that_takes_much_longer_than_the_others_is_seen_and_its_last_chunk_taken_back() {
        let mut seeding = Seeding::new(3, &mut Rng::new(1));
        for (index, to) in [(0, A), (1, B), (2, C)] {
            seeding.entrust(ms(0), index, to, 1);
        }
        for (index, to, other) in [(0, A, B), (1, B, A)] {
            seeding.arrived(ms(200), index, to);
            seeding.arrived(ms(200), index, other);
        }
        let slow = |seeding: &Seeding, at| seeding.is_slow(at, C, seeding.slow_from(at));
        assert!(!slow(&seeding, ms(590)) && slow(&seeding, ms(601)));
        assert_eq!(seeding.take_back(ms(590)), None);
        assert_eq!(seeding.take_back(ms(601)), Some((2, C)));
        assert!(!seeding.all_sent() && slow(&seeding, ms(602)));
    }
}
