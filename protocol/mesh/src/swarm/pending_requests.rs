//! Pending block requests, indexed by block and by deadline.

use std::collections::{BTreeMap, BTreeSet};

use baton_base::id::NodeId;
use baton_base::time::Instant;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BlockRequest {
    pub to: NodeId,
    pub sent_at: Instant,
    /// Time from which the request is late.
    pub deadline: Instant,
}

/// Pending requests of one object. Flow control limits their number.
#[derive(Debug, Default)]
pub(super) struct BlockRequests {
    by_block: BTreeMap<u32, Vec<BlockRequest>>,
    deadlines: BTreeSet<(Instant, u32, NodeId)>,
}

impl BlockRequests {
    pub fn add(&mut self, index: u32, request: BlockRequest) {
        self.deadlines.insert((request.deadline, index, request.to));
        self.by_block.entry(index).or_default().push(request);
    }

    pub fn for_block(&self, index: u32) -> &[BlockRequest] {
        self.by_block.get(&index).map_or(&[], Vec::as_slice)
    }

    /// Removes and returns all requests for a block.
    pub fn remove_block(&mut self, index: u32) -> Vec<BlockRequest> {
        let requests = self.by_block.remove(&index).unwrap_or_default();
        for request in &requests {
            self.deadlines.remove(&(request.deadline, index, request.to));
        }
        requests
    }

    /// Removes and returns one request, if it is pending.
    pub fn remove(&mut self, index: u32, to: NodeId) -> Option<BlockRequest> {
        let requests = self.by_block.get_mut(&index)?;
        let request = requests.swap_remove(requests.iter().position(|request| request.to == to)?);
        if requests.is_empty() {
            self.by_block.remove(&index);
        }
        self.deadlines.remove(&(request.deadline, index, to));
        Some(request)
    }

    pub fn requested_from(&self, node: NodeId) -> Vec<u32> {
        let to_node = self.deadlines.iter().filter(|(_, _, to)| *to == node);
        to_node.map(|&(_, index, _)| index).collect()
    }

    /// Returns the first request whose deadline has passed, if any.
    pub fn first_overdue(&self, now: Instant) -> Option<(u32, NodeId)> {
        let first = self.deadlines.first().filter(|(deadline, ..)| *deadline <= now);
        first.map(|&(_, index, to)| (index, to))
    }

    /// Extends the deadline of a late request.
    pub fn extend_deadline(&mut self, index: u32, to: NodeId, deadline: Instant) {
        let requests = self.by_block.get_mut(&index);
        let Some(request) =
            requests.and_then(|requests| requests.iter_mut().find(|request| request.to == to))
        else {
            return;
        };
        self.deadlines.remove(&(request.deadline, index, to));
        self.deadlines.insert((deadline, index, to));
        request.deadline = deadline;
    }

    pub fn len(&self) -> usize {
        self.deadlines.len()
    }

    pub fn first_deadline(&self) -> Option<Instant> {
        self.deadlines.first().map(|(deadline, ..)| *deadline)
    }
}
