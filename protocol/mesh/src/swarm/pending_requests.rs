//! Pending requests for chunks: the node that was asked for each chunk, and the deadline.

use std::collections::{BTreeMap, BTreeSet};

use baton_base::id::NodeId;
use baton_base::time::Instant;

/// Request for one chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ask {
    /// Node that was asked.
    pub to: NodeId,
    /// Time of the request.
    pub at: Instant,
    /// Time from which the request is late.
    pub deadline: Instant,
}

/// Pending requests of one object. Flow control limits their number.
#[derive(Debug, Default)]
pub(super) struct ChunkRequests {
    by_chunk: BTreeMap<u32, Vec<Ask>>,
    deadlines: BTreeSet<(Instant, u32, NodeId)>,
}

impl ChunkRequests {
    pub fn add(&mut self, index: u32, ask: Ask) {
        self.deadlines.insert((ask.deadline, index, ask.to));
        self.by_chunk.entry(index).or_default().push(ask);
    }

    /// Returns the pending requests for a chunk.
    pub fn of_chunk(&self, index: u32) -> &[Ask] {
        self.by_chunk.get(&index).map_or(&[], Vec::as_slice)
    }

    /// Removes and returns all requests for a chunk.
    pub fn end_chunk(&mut self, index: u32) -> Vec<Ask> {
        let asks = self.by_chunk.remove(&index).unwrap_or_default();
        for ask in &asks {
            self.deadlines.remove(&(ask.deadline, index, ask.to));
        }
        asks
    }

    /// Removes and returns one request, if it is pending.
    pub fn end(&mut self, index: u32, to: NodeId) -> Option<Ask> {
        let asks = self.by_chunk.get_mut(&index)?;
        let ask = asks.swap_remove(asks.iter().position(|ask| ask.to == to)?);
        if asks.is_empty() {
            self.by_chunk.remove(&index);
        }
        self.deadlines.remove(&(ask.deadline, index, to));
        Some(ask)
    }

    /// Returns the chunks that a node was asked for.
    pub fn of_node(&self, node: NodeId) -> Vec<u32> {
        let asked = self.deadlines.iter().filter(|(_, _, to)| *to == node);
        asked.map(|&(_, index, _)| index).collect()
    }

    /// Returns the first request whose deadline has passed, if any.
    pub fn late(&self, now: Instant) -> Option<(u32, NodeId)> {
        let first = self.deadlines.first().filter(|(deadline, ..)| *deadline <= now);
        first.map(|&(_, index, to)| (index, to))
    }

    /// Extends the deadline of a late request.
    pub fn extend(&mut self, index: u32, to: NodeId, deadline: Instant) {
        let asks = self.by_chunk.get_mut(&index);
        let Some(ask) = asks.and_then(|asks| asks.iter_mut().find(|ask| ask.to == to)) else {
            return;
        };
        self.deadlines.remove(&(ask.deadline, index, to));
        self.deadlines.insert((deadline, index, to));
        ask.deadline = deadline;
    }

    /// Returns the number of pending requests.
    pub fn len(&self) -> usize {
        self.deadlines.len()
    }

    /// Returns the earliest deadline.
    pub fn first_deadline(&self) -> Option<Instant> {
        self.deadlines.first().map(|(deadline, ..)| *deadline)
    }
}
