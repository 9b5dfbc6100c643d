//! Chooses the neighbor from which each missing block is requested, and retries late requests with
//! another neighbor.
//!
//! The origin is the node where an object was published. A promise announces that a block will be
//! sent without a request. In the endgame, the few missing blocks are all in flight.

use super::inbox::REQUESTS_MAX;
use super::machine::Swarm;
use super::neighbor::SwarmNeighbors;
use super::object::ObjectState;
use super::pending_requests::BlockRequest;
use super::{ObjectId, SwarmMessage};
use baton_base::id::NodeId;
use baton_base::rng::Rng;
use baton_base::time::Instant;
use std::collections::BTreeMap;

/// Maximum number of blocks considered at once, so that an event costs the same however many are
/// missing.
const CANDIDATES_MAX: usize = 64;
/// Maximum number of neighbors from which one block is requested at the same time.
const REQUESTS_PER_BLOCK_MAX: usize = 3;
/// Minimum number of requests that any neighbor may have pending, so that it never waits for the
/// next one.
const PIPELINE_MIN: u64 = 2;
/// Cost factor of a block from another zone. Outweighs a full pipeline of requests to a neighbor in
/// the local zone.
const REMOTE_ZONE_COST: u64 = 1_000;
/// Cost factor of a block from the origin, whose uplink all nodes share. Outweighs the
/// shortest full pipeline to another neighbor, whatever the jitter.
const ORIGIN_COST: u64 = 6;

impl Swarm {
    /// Requests as many blocks as may be in flight at once.
    pub(super) fn request_blocks(&mut self, now: Instant) {
        for position in 0..self.objects_by_priority.len() {
            let Some(&object_id) = self.objects_by_priority.get(position) else { return };
            if !self.urgent_releases.contains(&object_id.release) && self.is_fetching_urgently() {
                return;
            }
            self.request_blocks_of(now, object_id);
        }
    }

    fn request_blocks_of(&mut self, now: Instant, object_id: ObjectId) {
        let Some(object) = self.objects.get(&object_id) else { return };
        if object.missing_blocks.nothing_ready()
            || !self.flow_control.may_request(object.average_block_len())
        {
            return;
        }
        let candidates = object.missing_blocks.candidates(CANDIDATES_MAX, &mut self.rng);
        let mut requests = BTreeMap::<NodeId, Vec<u32>>::new();
        for index in candidates {
            let Some(object) = self.objects.get(&object_id) else { break };
            if !object.requests.for_block(index).is_empty() {
                continue;
            }
            let fits_budget = self.flow_control.may_request(object.block_len(index).unwrap_or(0));
            if !fits_budget || !self.download_throttle.allows_transfer(now) {
                break;
            }
            if let Some(to) = self.choose_source(object_id, index) {
                self.record_request(now, object_id, index, to);
                requests.entry(to).or_default().push(index);
            }
        }
        for (to, indexes) in requests {
            self.send(to, SwarmMessage::Request { object: object_id, indexes });
        }
    }

    /// Requests blocks that no neighbor has in full from the neighbors that have some of their
    /// missing chunks. Servers whose copies are damaged in different files thus repair each other.
    /// These requests are not tracked, because each refresh of a stalled object repeats them.
    pub(super) fn request_scattered_blocks(&mut self, now: Instant, object_id: ObjectId) {
        let Some(object) = self.objects.get(&object_id) else { return };
        let mut requests = BTreeMap::<NodeId, Vec<u32>>::new();
        for index in (0..object.have.len()).filter(|index| !object.have.contains(*index)) {
            let trusted_views = || {
                let views = object.views.iter();
                views.filter(|(node, _)| !self.peer_penalties.is_penalized(object_id, **node))
            };
            if trusted_views().any(|(_, view)| view.have.contains(index)) {
                continue;
            }
            for (&node, view) in trusted_views() {
                if let Some(chunks) = object.blocks.difference(index, &view.chunks, &object.chunks)
                    && requests.get(&node).map_or(0, Vec::len) < REQUESTS_MAX / 2
                    && self.download_throttle.allows_transfer(now)
                {
                    requests.entry(node).or_default().push(index);
                    let bytes = object.blocks.bytes_of(chunks).into();
                    self.download_throttle.charge(now, bytes, self.bandwidth.download);
                }
            }
        }
        for (to, indexes) in requests {
            self.send(to, SwarmMessage::Request { object: object_id, indexes });
        }
    }

    /// Returns the neighbor that has the block and is expected to deliver it first.
    fn choose_source(&mut self, object_id: ObjectId, index: u32) -> Option<NodeId> {
        let object = self.objects.get(&object_id)?;
        let average_block_len = u64::from(object.average_block_len());
        let neighbor_count = u64::try_from(self.neighbors.len().max(1)).unwrap_or(1);
        let blocks_per_neighbor =
            self.flow_control.budget() / average_block_len.max(1) / neighbor_count;
        let pending_requests_max = blocks_per_neighbor.clamp(PIPELINE_MIN, REQUESTS_MAX as u64 / 2);
        cheapest_source(object, &self.neighbors, index, pending_requests_max, &mut self.rng)
    }

    /// Records a request. The caller sends it.
    fn record_request(&mut self, now: Instant, object_id: ObjectId, index: u32, to: NodeId) {
        let Some(object) = self.objects.get_mut(&object_id) else { return };
        let Some(neighbor) = self.neighbors.get_mut(&to) else { return };
        let len = object.block_len(index).unwrap_or(0);
        let late_promiser = object.missing_blocks.mark_requested(index);
        let factor = if object.is_endgame() { 1 } else { 2 };
        let timeout = (neighbor.request_timeout() * factor).mul_f64(object.timeout_scale(len));
        object.requests.add(index, BlockRequest { to, sent_at: now, deadline: now.after(timeout) });
        neighbor.pending_requests += 1;
        self.flow_control.on_requested(len);
        self.download_throttle.charge(now, len.into(), self.bandwidth.download);
        if let Some(late_promiser) =
            late_promiser.filter(|late| *late != to && self.neighbors.contains_key(late))
        {
            self.send(
                late_promiser,
                SwarmMessage::Cancel { object: object_id, indexes: vec![index] },
            );
        }
    }

    /// Ends one request. Returns true if it was pending. If it was the last one, the block can be
    /// requested again.
    pub(super) fn end_request(&mut self, object_id: ObjectId, index: u32, to: NodeId) -> bool {
        let Some(object) = self.objects.get_mut(&object_id) else { return false };
        if object.requests.remove(index, to).is_none() {
            return false;
        }
        self.flow_control.on_request_ended(object.block_len(index).unwrap_or(0));
        if let Some(neighbor) = self.neighbors.get_mut(&to) {
            neighbor.pending_requests = neighbor.pending_requests.saturating_sub(1);
        }
        if object.requests.for_block(index).is_empty() {
            object.missing_blocks.requeue(index);
        }
        true
    }

    /// Ends all requests to a neighbor for one object, and returns their blocks.
    pub(super) fn end_requests_to(&mut self, object_id: ObjectId, node: NodeId) -> Vec<u32> {
        let indexes =
            self.objects.get(&object_id).map(|object| object.requests.requested_from(node));
        let indexes = indexes.unwrap_or_default();
        for &index in &indexes {
            self.end_request(object_id, index, node);
        }
        indexes
    }

    /// Handles requests and promises that are late.
    pub(super) fn handle_late(&mut self, now: Instant) {
        for object_id in self.objects_by_priority.clone() {
            let Some(object) = self.objects.get_mut(&object_id) else { continue };
            let timeout = object.push_timeout().as_micros();
            let timeout = u64::try_from(timeout).unwrap_or(u64::MAX);
            object
                .missing_blocks
                .expire_promises(Instant::from_micros(now.as_micros().saturating_sub(timeout) + 1));
            while let Some((index, node)) = self.next_overdue(now, object_id) {
                self.handle_late_request(now, object_id, index, node);
            }
        }
    }

    fn next_overdue(&self, now: Instant, object_id: ObjectId) -> Option<(u32, NodeId)> {
        self.objects.get(&object_id).and_then(|object| object.requests.first_overdue(now))
    }

    fn handle_late_request(&mut self, now: Instant, object_id: ObjectId, index: u32, node: NodeId) {
        let Some(neighbor) = self.neighbors.get_mut(&node) else {
            self.end_request(object_id, index, node);
            return;
        };
        if neighbor.record_late(now) {
            self.suspend(node);
            return;
        }
        let new_deadline = now.after(neighbor.response_time() * 2);
        let Some(object) = self.objects.get_mut(&object_id) else { return };
        object.requests.extend_deadline(index, node, new_deadline);
        if object.requests.for_block(index).len() >= REQUESTS_PER_BLOCK_MAX {
            return;
        }
        if let Some(other_source) = self.choose_source(object_id, index) {
            self.record_request(now, object_id, index, other_source);
            self.send(
                other_source,
                SwarmMessage::Request { object: object_id, indexes: vec![index] },
            );
        }
    }

    /// Stops sending requests to a neighbor that does not respond. Its blocks do not count as
    /// copies meanwhile.
    fn suspend(&mut self, node: NodeId) {
        for object_id in self.objects_by_priority.clone() {
            self.cancel_requests_to(object_id, node);
        }
    }

    /// Cancels the pending requests to a neighbor that is suspended or penalized.
    pub(super) fn cancel_requests_to(&mut self, object_id: ObjectId, node: NodeId) {
        let indexes = self.end_requests_to(object_id, node);
        if !indexes.is_empty() {
            self.send(node, SwarmMessage::Cancel { object: object_id, indexes });
        }
        self.update_source_eligibility(object_id, node);
    }
}

/// Returns the neighbor with the lowest cost for a block, among those with room for one more
/// request.
///
/// Returns `None` if that is the origin and a busy neighbor costs less. The busy neighbor is worth
/// waiting for: few nodes have the block yet, and all others would turn to the origin too.
///
/// A neighbor in another zone is chosen only if no neighbor in the local zone has the block, or if
/// a request for the block is already late.
fn cheapest_source(
    object: &ObjectState,
    neighbors: &SwarmNeighbors,
    index: u32,
    pending_requests_max: u64,
    rng: &mut Rng,
) -> Option<NodeId> {
    let pending_requests = object.requests.for_block(index);
    let mut best: Option<(u64, NodeId)> = None;
    let mut lowest_busy_cost = u64::MAX;
    let mut is_in_local_zone = false;
    for (&node, view) in &object.views {
        if !view.is_eligible_source || !view.have.contains(index) {
            continue;
        }
        let Some(neighbor) = neighbors.get(&node) else { continue };
        is_in_local_zone |= !neighbor.is_remote_zone;
        if pending_requests.iter().any(|request| request.to == node) {
            continue;
        }
        let response_micros =
            u64::try_from(neighbor.response_time().as_micros()).unwrap_or(u64::MAX);
        let origin_factor = if view.is_origin { ORIGIN_COST } else { 1 };
        let zone_factor = if neighbor.is_remote_zone { REMOTE_ZONE_COST } else { 1 };
        // Neighbors with similar costs share the load at random.
        let jitter = 8 + rng.below(4);
        let queue_length = u64::from(neighbor.pending_requests) + 1;
        let cost =
            response_micros.saturating_mul(queue_length * origin_factor * zone_factor * jitter);
        if u64::from(neighbor.pending_requests) >= pending_requests_max {
            lowest_busy_cost = lowest_busy_cost.min(cost);
        } else if best.is_none_or(|(lowest_cost, _)| cost < lowest_cost) {
            best = Some((cost, node));
        }
    }
    let is_origin = |node: &NodeId| object.views.get(node).is_some_and(|view| view.is_origin);
    let best = best.filter(|(cost, node)| !is_origin(node) || *cost < lowest_busy_cost);
    let is_local =
        |node: &NodeId| neighbors.get(node).is_some_and(|neighbor| !neighbor.is_remote_zone);
    let is_allowed =
        |node: &NodeId| !is_in_local_zone || !pending_requests.is_empty() || is_local(node);
    best.map(|(_, node)| node).filter(is_allowed)
}
