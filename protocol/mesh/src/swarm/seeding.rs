//! First pass of an origin (the node where an object was published): each block is sent once before
//! any is sent twice.
//!
//! The first receiver of a block must forward it to all other nodes (Mutualcast: Li, Chou, Zhang,
//! "Mutualcast: an efficient mechanism for one-to-many content distribution", 2005). A receiver's
//! *debt* is the number of copies that it still has to forward. Its *turnaround* is the time until
//! most nodes have a block that it received. The next block goes to the receiver with the least
//! debt, unless that receiver is much slower than the others.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use super::Bitmap;
use super::neighbor::smooth;
use baton_base::collect::CollectTree as _;
use baton_base::id::NodeId;
use baton_base::rng::Rng;
use baton_base::time::Instant;

/// A receiver whose turnaround exceeds this multiple of the median is too slow to be a first
/// receiver.
const SLOW_FACTOR: u32 = 3;
/// Minimum turnaround of a slow receiver. Scheduling and batched announcements take as long.
const SLOW_MIN: Duration = Duration::from_millis(500);
/// A block counts as forwarded once at most one in this many of the nodes that needed it is still
/// missing it. The first receiver is not to blame for the slowest nodes.
const STRAGGLER_FRACTION: u32 = 4;
/// (divisor, minimum): a receiver lags if the median receiver is ahead of it by more than
/// `sent / divisor` blocks, and by more than `minimum` blocks.
const LAG_THRESHOLD: (u32, u32) = (4, 32);

/// Assignment of a block to its first receiver, which has to forward it.
#[derive(Debug)]
struct BlockAssignment {
    receiver: NodeId,
    sent_at: Instant,
    /// Number of neighbors that were missing the block when it was sent, not counting the first
    /// receiver.
    missing_initially: u32,
    /// Number of these neighbors that have not announced the block yet.
    still_missing: u32,
    /// Whether `receiver` has acknowledged the block.
    received: bool,
    /// Whether `receiver` was already late when it got the block, which means that no better
    /// receiver was missing it.
    is_last_resort: bool,
}

impl BlockAssignment {
    fn is_forwarded(&self) -> bool {
        self.received && self.still_missing <= self.missing_initially / STRAGGLER_FRACTION
    }
}

/// State of one first receiver.
#[derive(Debug, Default)]
struct ReceiverStats {
    /// Number of copies that the receiver still has to forward, over all its blocks.
    debt: u64,
    /// Smoothed time until most nodes have a block of this receiver.
    turnaround: Option<Duration>,
    /// Smoothed time until the receiver acknowledges a block.
    ack_delay: Option<Duration>,
    /// Whether a block was taken back from the receiver, and it has acknowledged none since.
    is_late: bool,
    /// Blocks of this receiver that do not count as forwarded yet, oldest first.
    unforwarded: BTreeSet<(Instant, u32)>,
}

impl ReceiverStats {
    /// Returns the turnaround time, taking into account how long the oldest unforwarded block has
    /// taken so far.
    fn current_turnaround(&self, now: Instant) -> Option<Duration> {
        let oldest_age = self.unforwarded.first().map(|(at, _)| now.since(*at));
        self.turnaround.map_or(oldest_age, |smoothed| {
            Some(oldest_age.map_or(smoothed, |open| smoothed.max(open)))
        })
    }
}

/// First pass of an origin: the unsent blocks, and the progress of the sent ones.
#[derive(Debug)]
pub(super) struct FirstPass {
    unsent: BTreeSet<u32>,
    /// Index at which to continue. Random at first, so that two origins of one object start with
    /// different blocks.
    cursor: u32,
    /// Number of blocks that were assigned so far.
    assigned_count: u32,
    assignments: BTreeMap<u32, BlockAssignment>,
    /// Blocks that were sent and that their first receiver has not confirmed, oldest first.
    unconfirmed: BTreeSet<(Instant, u32)>,
    receivers: BTreeMap<NodeId, ReceiverStats>,
}

impl FirstPass {
    pub fn new(blocks: u32, rng: &mut Rng) -> Self {
        Self {
            unsent: (0..blocks).collect_set(),
            cursor: u32::try_from(rng.below(u64::from(blocks))).unwrap_or(0),
            assigned_count: 0,
            assignments: BTreeMap::new(),
            unconfirmed: BTreeSet::new(),
            receivers: BTreeMap::new(),
        }
    }

    /// Returns whether every block was sent. Some may still be on their way.
    pub fn all_sent(&self) -> bool {
        self.unsent.is_empty()
    }

    /// Returns whether every block has reached its first receiver.
    pub fn is_done(&self) -> bool {
        self.unsent.is_empty() && self.unconfirmed.is_empty()
    }

    fn unsent_from_cursor(&self) -> impl Iterator<Item = u32> + '_ {
        self.unsent.range(self.cursor..).chain(self.unsent.range(..self.cursor)).copied()
    }

    /// Returns the next unsent block that satisfies `fits`.
    pub fn find_unsent(&self, fits: impl Fn(u32) -> bool) -> Option<u32> {
        self.unsent_from_cursor().find(|index| fits(*index))
    }

    /// Skips the next blocks that no neighbor accepts as a push. Nodes that are missing them
    /// request them after the first pass.
    ///
    /// One call skips all such blocks, because there may be no later event to skip the rest. If
    /// little has changed since the last release, that is nearly all blocks.
    pub fn skip_while(&mut self, is_unneeded: impl Fn(u32) -> bool) {
        let unneeded_blocks: Vec<u32> =
            self.unsent_from_cursor().take_while(|index| is_unneeded(*index)).collect();
        unneeded_blocks.iter().for_each(|index| {
            self.unsent.remove(index);
        });
    }

    /// Records that the block goes to `to`, which has to forward it to `missing` other nodes.
    pub fn assign(&mut self, now: Instant, index: u32, to: NodeId, missing: u32) {
        self.unsent.remove(&index);
        self.cursor = index + 1;
        self.unassign(index);
        self.assigned_count = self.assigned_count.saturating_add(1);
        let is_last_resort = self.receivers.get(&to).is_some_and(|it| it.is_late);
        let assignment = BlockAssignment {
            receiver: to,
            sent_at: now,
            missing_initially: missing,
            still_missing: missing,
            received: false,
            is_last_resort,
        };
        self.assignments.insert(index, assignment);
        self.unconfirmed.insert((now, index));
        let receiver = self.receivers.entry(to).or_default();
        receiver.debt += u64::from(missing);
        receiver.unforwarded.insert((now, index));
    }

    /// Returns the number of copies that a receiver still has to forward.
    pub fn debt(&self, node: NodeId) -> u64 {
        self.receivers.get(&node).map_or(0, |receiver| receiver.debt)
    }

    /// Returns the turnaround time above which a receiver is slow.
    pub fn slow_threshold(&self, now: Instant) -> Duration {
        let turnarounds =
            self.receivers.values().filter_map(|receiver| receiver.current_turnaround(now));
        (median(turnarounds).unwrap_or_default() * SLOW_FACTOR).max(SLOW_MIN)
    }

    /// Returns whether a receiver is late with an ack, or its turnaround exceeds `slow_threshold`.
    pub fn is_slow(&self, now: Instant, node: NodeId, slow_threshold: Duration) -> bool {
        let is_slow = |receiver: &ReceiverStats| {
            receiver.is_late
                || receiver
                    .current_turnaround(now)
                    .is_some_and(|turnaround| turnaround > slow_threshold)
        };
        self.receivers.get(&node).is_some_and(is_slow)
    }

    /// Returns the block count below which a receiver lags, given the counts of all receivers.
    ///
    /// The turnaround does not reveal such a receiver, because other nodes forward its blocks. But
    /// its link is full, and a block would wait there while all other nodes need it.
    pub fn lag_threshold(&self, counts: impl Iterator<Item = u32>) -> u32 {
        median(counts)
            .unwrap_or_default()
            .saturating_sub((self.assigned_count / LAG_THRESHOLD.0).max(LAG_THRESHOLD.1))
    }

    /// Records that the neighbor `node` has the block.
    pub fn record_arrival(&mut self, now: Instant, index: u32, node: NodeId) {
        let Some(assignment) = self.assignments.get_mut(&index) else { return };
        let receiver = self.receivers.entry(assignment.receiver).or_default();
        if assignment.receiver == node {
            self.unconfirmed.remove(&(assignment.sent_at, index));
            let elapsed = now.since(assignment.sent_at);
            receiver.ack_delay =
                Some(receiver.ack_delay.map_or(elapsed, |old| smooth(old, elapsed)));
            (assignment.received, receiver.is_late) = (true, false);
        } else if assignment.still_missing > 0 {
            assignment.still_missing -= 1;
            receiver.debt -= 1;
        }
        if assignment.is_forwarded() && receiver.unforwarded.remove(&(assignment.sent_at, index)) {
            let elapsed = now.since(assignment.sent_at);
            receiver.turnaround =
                Some(receiver.turnaround.map_or(elapsed, |old| smooth(old, elapsed)));
        }
        if assignment.still_missing == 0 && assignment.received {
            self.assignments.remove(&index);
        }
    }

    /// Forgets the first receiver of a block.
    fn unassign(&mut self, index: u32) {
        let Some(assignment) = self.assignments.remove(&index) else { return };
        self.unconfirmed.remove(&(assignment.sent_at, index));
        if let Some(receiver) = self.receivers.get_mut(&assignment.receiver) {
            receiver.debt -= u64::from(assignment.still_missing);
            receiver.unforwarded.remove(&(assignment.sent_at, index));
        }
    }

    /// Records that the block did not reach its first receiver and must be sent again.
    pub fn record_failure(&mut self, index: u32, to: NodeId) {
        if self.assignments.get(&index).is_some_and(|it| it.receiver == to && !it.received) {
            self.unassign(index);
            self.unsent.insert(index);
        }
    }

    /// Takes an overdue block back from its first receiver once every block was sent, so that it
    /// goes to another one. Returns the block and that receiver.
    pub fn take_back(&mut self, now: Instant) -> Option<(u32, NodeId)> {
        let index = self.next_take_back(now).filter(|(at, _)| *at <= now)?.1;
        let to = self.assignments.get(&index)?.receiver;
        let turnaround = now.since(self.assignments.get(&index)?.sent_at);
        self.record_failure(index, to);
        let receiver = self.receivers.entry(to).or_default();
        receiver.turnaround = receiver.turnaround.max(Some(turnaround));
        // If the origin's own link is the cause, the next receivers get more time.
        (receiver.ack_delay, receiver.is_late) = (receiver.ack_delay.max(Some(turnaround)), true);
        Some((index, to))
    }

    /// Returns the oldest unconfirmed block and the time at which to take it back, once all blocks
    /// are sent.
    pub fn next_take_back(&self, now: Instant) -> Option<(Instant, u32)> {
        let &(at, index) = self.unconfirmed.first().filter(|_| self.all_sent())?;
        let assignment = self.assignments.get(&index)?;
        // Use the ack delay: a turnaround takes several times as long, and with few receivers this
        // wait itself would increase it.
        let others = self.receivers.iter().filter(|(node, _)| **node != assignment.receiver);
        let median_ack_delay = median(others.filter_map(|(_, it)| it.ack_delay))
            .filter(|_| !assignment.is_last_resort);
        let timeout = median_ack_delay.map_or(Duration::MAX, |it| (it * SLOW_FACTOR).max(SLOW_MIN));
        Some((at.after(timeout.min(self.slow_threshold(now))), index))
    }

    /// Removes a disconnected neighbor, which had the blocks in `have`. Blocks that were assigned
    /// to it are sent again, unless `is_on_other_neighbor` returns true for them.
    pub fn remove_neighbor(
        &mut self,
        now: Instant,
        node: NodeId,
        have: &Bitmap,
        is_on_other_neighbor: impl Fn(u32) -> bool,
    ) {
        let assigned_blocks: Vec<(u32, NodeId)> =
            self.assignments.iter().map(|(&index, it)| (index, it.receiver)).collect();
        for (index, to) in assigned_blocks {
            // The removed neighbor no longer needs this block, which lowers the receiver's debt
            // like an arrival.
            if to != node && !have.contains(index) {
                self.record_arrival(now, index, node);
            } else if to == node {
                self.unassign(index);
                if !is_on_other_neighbor(index) {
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
    fn debts_shrink_as_the_others_get_the_block() {
        let mut seeding = FirstPass::new(2, &mut Rng::new(1));
        seeding.assign(ms(0), 0, A, 2);
        assert_eq!(seeding.debt(A), 2);
        seeding.record_arrival(ms(1), 0, A);
        assert_eq!(seeding.debt(A), 2, "its own copy pays nothing back");
        seeding.record_arrival(ms(1), 0, B);
        assert_eq!(seeding.debt(A), 1);
        assert_eq!(seeding.unsent_from_cursor().collect::<Vec<_>>(), vec![1]);
    }

    #[test]
    fn blocks_that_only_a_lost_receiver_had_are_resent() {
        let mut seeding = FirstPass::new(3, &mut Rng::new(1));
        seeding.assign(ms(0), 0, A, 1);
        seeding.assign(ms(0), 1, A, 1);
        seeding.assign(ms(0), 2, B, 1);
        assert!(seeding.all_sent() && !seeding.is_done());
        seeding.remove_neighbor(ms(1), A, &Bitmap::empty(3), |index| index == 0);
        assert_eq!(seeding.unsent_from_cursor().collect::<Vec<_>>(), vec![1]);
        assert_eq!((seeding.debt(A), seeding.debt(B)), (0, 0));
    }

    #[test]
    fn slow_receiver_is_detected_and_its_last_block_is_taken_back() {
        let mut seeding = FirstPass::new(3, &mut Rng::new(1));
        for (index, to) in [(0, A), (1, B), (2, C)] {
            seeding.assign(ms(0), index, to, 1);
        }
        for (index, to, other) in [(0, A, B), (1, B, A)] {
            seeding.record_arrival(ms(200), index, to);
            seeding.record_arrival(ms(200), index, other);
        }
        let slow = |seeding: &FirstPass, at| seeding.is_slow(at, C, seeding.slow_threshold(at));
        assert!(!slow(&seeding, ms(590)) && slow(&seeding, ms(601)));
        assert_eq!(seeding.take_back(ms(590)), None);
        assert_eq!(seeding.take_back(ms(601)), Some((2, C)));
        assert!(!seeding.all_sent() && slow(&seeding, ms(602)));
    }
}
