//! Tracks which missing blocks can be requested, rarest first.
//!
//! Rarest first keeps the pieces in a swarm diverse (Legout et al., "Rarest first and choke
//! algorithms are enough", IMC 2006). Each change costs O(log blocks); nothing here scans all
//! blocks.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use baton_base::id::NodeId;
use baton_base::rng::Rng;
use baton_base::time::Instant;

use super::Bitmap;

/// Transfer state of a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BlockState {
    Local,
    /// No neighbor that may get requests has the block.
    Unavailable,
    /// A neighbor promised to send the block without a request.
    Promised,
    /// The block can be requested.
    Ready,
    Requested,
}

/// Sort key of a missing block: copies among the neighbors, a random tie-break, the block index.
type Rank = (u16, u32, u32);

#[derive(Clone, Copy, Debug)]
struct Block {
    state: BlockState,
    copies: u16,
    tie_break: u32,
    /// Whether a promise for the block was not kept in time. The node then does not wait for a
    /// second promise.
    promise_broken: bool,
}

/// Promise to send a block without a request.
#[derive(Clone, Copy, Debug)]
pub(super) struct BlockPromise {
    pub sender: NodeId,
    pub promised_at: Instant,
}

/// The missing blocks of one object.
#[derive(Debug)]
pub(super) struct RarestFirst {
    blocks: Vec<Block>,
    requestable: BTreeSet<Rank>,
    promises: BTreeMap<u32, BlockPromise>,
    /// Promises by age. Entries that are not in `promises` are stale and are skipped.
    promises_by_age: VecDeque<(Instant, u32)>,
    /// Nodes whose promises are late, for blocks that have not been requested yet.
    late_promises: BTreeMap<u32, NodeId>,
}

impl RarestFirst {
    pub fn new(have: &Bitmap, rng: &mut Rng) -> Self {
        let block = |index| Block {
            state: if have.contains(index) { BlockState::Local } else { BlockState::Unavailable },
            copies: 0,
            tie_break: u32::try_from(rng.below(1 << 32)).unwrap_or(0),
            promise_broken: false,
        };
        let blocks = (0..have.len()).map(block).collect();
        let (ready, promises) = (BTreeSet::new(), BTreeMap::new());
        Self {
            blocks,
            requestable: ready,
            promises,
            promises_by_age: VecDeque::new(),
            late_promises: BTreeMap::new(),
        }
    }

    /// Adds a copy of the block at a neighbor that may get requests.
    pub fn add_copy(&mut self, index: u32) {
        self.change_copies(index, 1);
    }

    /// Removes a copy of the block at a neighbor that may get requests.
    pub fn remove_copy(&mut self, index: u32) {
        self.change_copies(index, -1);
    }

    fn change_copies(&mut self, index: u32, delta: i16) {
        let Some(block) = self.blocks.get_mut(index as usize) else { return };
        let old_rank = (block.copies, block.tie_break, index);
        block.copies = block.copies.saturating_add_signed(delta);
        match block.state {
            BlockState::Unavailable | BlockState::Ready => {
                self.requestable.remove(&old_rank);
                self.update_availability(index);
            }
            BlockState::Local | BlockState::Promised | BlockState::Requested => {}
        }
    }

    /// Sets the state of a block that is neither promised nor requested, according to its copies.
    fn update_availability(&mut self, index: u32) {
        let Some(block) = self.blocks.get_mut(index as usize) else { return };
        block.state = if block.copies == 0 { BlockState::Unavailable } else { BlockState::Ready };
        if block.state == BlockState::Ready {
            self.requestable.insert((block.copies, block.tie_break, index));
        }
    }

    fn set_unrequestable_state(&mut self, index: u32, state: BlockState) {
        let Some(block) = self.blocks.get_mut(index as usize) else { return };
        self.requestable.remove(&(block.copies, block.tie_break, index));
        block.state = state;
    }

    fn state(&self, index: u32) -> Option<BlockState> {
        self.blocks.get(index as usize).map(|block| block.state)
    }

    /// Waits for a promised block instead of requesting it, unless an earlier promise for it was
    /// broken.
    pub fn promise(&mut self, index: u32, sender: NodeId, promised_at: Instant) {
        let Some(block) = self.blocks.get(index as usize) else { return };
        if block.promise_broken
            || !matches!(block.state, BlockState::Unavailable | BlockState::Ready)
        {
            return;
        }
        self.set_unrequestable_state(index, BlockState::Promised);
        self.promises.insert(index, BlockPromise { sender, promised_at });
        self.promises_by_age.push_back((promised_at, index));
    }

    /// Drops the promises made before `cutoff`, so that their blocks can be requested.
    pub fn expire_promises(&mut self, cutoff: Instant) {
        while let Some(&(at, index)) = self.promises_by_age.front().filter(|(at, _)| *at < cutoff) {
            self.promises_by_age.pop_front();
            if let Some(promise) =
                self.promises.get(&index).filter(|promise| promise.promised_at == at)
            {
                self.late_promises.insert(index, promise.sender);
                self.drop_promise(index, true);
            }
        }
    }

    /// Returns the time of the oldest promise.
    pub fn oldest_promise(&self) -> Option<Instant> {
        self.promises_by_age.front().map(|&(at, _)| at)
    }

    /// Drops the promises of a peer that is gone, so that other peers can promise the same blocks.
    pub fn drop_promises_of(&mut self, node: NodeId) {
        let promises_of_node = self.promises.iter().filter(|(_, promise)| promise.sender == node);
        for index in promises_of_node.map(|(&index, _)| index).collect::<Vec<_>>() {
            self.drop_promise(index, false);
        }
    }

    pub fn has_promise_from(&self, node: NodeId) -> bool {
        self.promises.values().any(|promise| promise.sender == node)
    }

    fn drop_promise(&mut self, index: u32, promise_broken: bool) {
        self.promises.remove(&index);
        if let Some(block) = self.blocks.get_mut(index as usize) {
            block.promise_broken |= promise_broken;
        }
        self.update_availability(index);
    }

    /// Records that the block was requested. Returns the node whose late promise the request
    /// replaces, if any.
    pub fn mark_requested(&mut self, index: u32) -> Option<NodeId> {
        self.set_unrequestable_state(index, BlockState::Requested);
        self.late_promises.remove(&index)
    }

    /// Records that no request for the block is left and that it has not arrived.
    pub fn requeue(&mut self, index: u32) {
        if self.state(index) == Some(BlockState::Requested) {
            self.update_availability(index);
        }
    }

    /// Records that the block has arrived. Returns its pending promise, if any.
    pub fn mark_received(&mut self, index: u32) -> Option<BlockPromise> {
        self.set_unrequestable_state(index, BlockState::Local);
        self.late_promises.remove(&index);
        self.promises.remove(&index)
    }

    /// Returns whether there is no block that can be requested.
    pub fn nothing_ready(&self) -> bool {
        self.requestable.is_empty()
    }

    /// Returns up to `count` blocks that can be requested: half of them the rarest, half from a
    /// random position on. Without the second half, rare blocks whose few holders are busy would
    /// hold up all others.
    pub fn candidates(&self, count: usize, rng: &mut Rng) -> Vec<u32> {
        let rarest = self.requestable.iter().take(count / 2);
        let mut candidates: Vec<u32> = rarest.map(|rank| rank.2).collect();
        if self.requestable.len() <= candidates.len() {
            return candidates;
        }
        let copies_max = self.requestable.last().map_or(0, |rank| rank.0);
        let tie_break = u32::try_from(rng.below(1 << 32)).unwrap_or(0);
        let copies = u16::try_from(rng.below(u64::from(copies_max) + 1)).unwrap_or(0);
        let others =
            self.requestable.range((copies, tie_break, 0)..).take(count / 2).map(|rank| rank.2);
        candidates.extend(others);
        candidates
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BY: NodeId = NodeId([1; 32]);

    fn rarest(len: u32) -> RarestFirst {
        RarestFirst::new(&Bitmap::empty(len), &mut Rng::new(1))
    }

    fn first(rarest: &RarestFirst) -> Option<u32> {
        rarest.candidates(2, &mut Rng::new(1)).first().copied()
    }

    #[test]
    fn rarest_block_goes_first_and_unavailable_blocks_are_skipped() {
        let mut blocks = rarest(4);
        for index in [0, 0, 1, 2, 2, 2] {
            blocks.add_copy(index);
        }
        assert_eq!(first(&blocks), Some(1));
        blocks.mark_requested(1);
        assert_eq!(first(&blocks), Some(0));
        blocks.remove_copy(1);
        blocks.requeue(1);
        assert_eq!(first(&blocks), Some(0), "1 has no copy any more");
        blocks.mark_received(0);
        blocks.mark_received(2);
        assert!(blocks.nothing_ready());
    }

    #[test]
    fn a_promise_is_waited_for_once() {
        let mut blocks = rarest(1);
        blocks.promise(0, BY, Instant::from_micros(5));
        blocks.add_copy(0);
        assert!(blocks.nothing_ready());
        blocks.expire_promises(Instant::from_micros(5));
        assert!(blocks.nothing_ready());
        blocks.expire_promises(Instant::from_micros(6));
        assert_eq!(first(&blocks), Some(0));
        blocks.promise(0, BY, Instant::from_micros(7));
        assert_eq!(first(&blocks), Some(0), "one that promised in vain is not believed again");
    }

    #[test]
    fn promises_of_a_lost_peer_are_dropped() {
        let mut blocks = rarest(1);
        blocks.promise(0, BY, Instant::ZERO);
        blocks.drop_promises_of(BY);
        assert!(blocks.nothing_ready(), "it went with its only copy");
        blocks.promise(0, NodeId([2; 32]), Instant::ZERO);
        blocks.add_copy(0);
        assert!(blocks.nothing_ready(), "another's promise counts");
    }
}
