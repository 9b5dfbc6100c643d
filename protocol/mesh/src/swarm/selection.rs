//! Chooses the neighbor from which each missing chunk is requested, and retries late requests with
//! another neighbor.

use super::inbox::REQUESTS_MAX;
use super::machine::Swarm;
use super::neighbor::SwarmNeighbors;
use super::object::ObjectState;
use super::pending_requests::ChunkRequest;
use super::{ObjectId, SwarmMessage};
use baton_base::id::NodeId;
use baton_base::rng::Rng;
use baton_base::time::Instant;
use std::collections::BTreeMap;

/// Maximum number of chunks considered at once, so that an event costs the same however many are
/// missing.
const CANDIDATES_MAX: usize = 64;
/// Maximum number of neighbors from which one chunk is requested at the same time.
const REQUESTS_PER_CHUNK_MAX: usize = 3;
/// Minimum number of requests that any neighbor may have pending, so that it never waits for the
/// next one.
const PIPELINE_MIN: u64 = 2;
/// Cost factor of a chunk from another zone. Outweighs a full pipeline of requests to a neighbor in
/// the local zone.
const REMOTE_ZONE_COST: u64 = 1_000;
/// Cost factor of a chunk from the origin, whose uplink all nodes share.
const ORIGIN_COST: u64 = 4;

impl Swarm {
    /// Requests as many chunks as may be in flight at once.
    pub(super) fn pull(&mut self, now: Instant) {
        for position in 0..self.order.len() {
            let Some(&id) = self.order.get(position) else { return };
            if !self.urgent.contains(&id.release) && self.is_fetching_urgently() {
                return;
            }
            self.pull_object(now, id);
        }
    }

    fn pull_object(&mut self, now: Instant, id: ObjectId) {
        let Some(object) = self.objects.get(&id) else { return };
        if object.rarest.nothing_ready()
            || !self.flow_control.may_request(object.average_chunk_len())
        {
            return;
        }
        let candidates = object.rarest.candidates(CANDIDATES_MAX, &mut self.rng);
        let mut requests = BTreeMap::<NodeId, Vec<u32>>::new();
        for index in candidates {
            let Some(object) = self.objects.get(&id) else { break };
            if !object.requests.for_chunk(index).is_empty() {
                continue;
            }
            let fits = self.flow_control.may_request(object.chunk_len(index).unwrap_or(0));
            if !fits || !self.download_throttle.is_open(now) {
                break;
            }
            if let Some(to) = self.choose_source(id, index) {
                self.record_request(now, id, index, to);
                requests.entry(to).or_default().push(index);
            }
        }
        for (to, indexes) in requests {
            self.send(to, SwarmMessage::Request { object: id, indexes });
        }
    }

    /// Returns the neighbor that has the chunk and is expected to deliver it first.
    fn choose_source(&mut self, id: ObjectId, index: u32) -> Option<NodeId> {
        let object = self.objects.get(&id)?;
        let average = u64::from(object.average_chunk_len());
        let links = u64::try_from(self.links.len().max(1)).unwrap_or(1);
        let share = self.flow_control.budget() / average.max(1) / links;
        let limit = share.clamp(PIPELINE_MIN, REQUESTS_MAX as u64 / 2);
        cheapest_source(object, &self.links, index, limit, &mut self.rng)
    }

    /// Records a request. The caller sends it.
    fn record_request(&mut self, now: Instant, id: ObjectId, index: u32, to: NodeId) {
        let Some(object) = self.objects.get_mut(&id) else { return };
        let Some(link) = self.links.get_mut(&to) else { return };
        let len = object.chunk_len(index).unwrap_or(0);
        let late = object.rarest.mark_requested(index);
        let factor = if object.is_endgame() { 1 } else { 2 };
        let timeout = (link.request_timeout() * factor).mul_f64(object.timeout_scale(len));
        object.requests.add(index, ChunkRequest { to, sent_at: now, deadline: now.after(timeout) });
        link.pending_requests += 1;
        self.flow_control.on_requested(len);
        self.download_throttle.charge(now, len.into(), self.bandwidth.download);
        if let Some(late) = late.filter(|late| *late != to && self.links.contains_key(late)) {
            self.send(late, SwarmMessage::Cancel { object: id, indexes: vec![index] });
        }
    }

    /// Ends one request. Returns true if it was pending. If it was the last one, the chunk can be
    /// requested again.
    pub(super) fn end_request(&mut self, id: ObjectId, index: u32, to: NodeId) -> bool {
        let Some(object) = self.objects.get_mut(&id) else { return false };
        if object.requests.remove(index, to).is_none() {
            return false;
        }
        self.flow_control.on_request_ended(object.chunk_len(index).unwrap_or(0));
        if let Some(link) = self.links.get_mut(&to) {
            link.pending_requests = link.pending_requests.saturating_sub(1);
        }
        if object.requests.for_chunk(index).is_empty() {
            object.rarest.requeue(index);
        }
        true
    }

    /// Ends all requests to a neighbor for one object, and returns their chunks.
    pub(super) fn end_requests_to(&mut self, id: ObjectId, node: NodeId) -> Vec<u32> {
        let pending = self.objects.get(&id).map(|object| object.requests.requested_from(node));
        let pending = pending.unwrap_or_default();
        for &index in &pending {
            self.end_request(id, index, node);
        }
        pending
    }

    /// Handles requests and promises that are late.
    pub(super) fn handle_late(&mut self, now: Instant) {
        for id in self.order.clone() {
            let Some(object) = self.objects.get_mut(&id) else { continue };
            let timeout = object.push_timeout().as_micros();
            let timeout = u64::try_from(timeout).unwrap_or(u64::MAX);
            object
                .rarest
                .expire_promises(Instant::from_micros(now.as_micros().saturating_sub(timeout) + 1));
            while let Some((index, node)) = self.next_overdue(now, id) {
                self.handle_late_request(now, id, index, node);
            }
        }
    }

    fn next_overdue(&self, now: Instant, id: ObjectId) -> Option<(u32, NodeId)> {
        self.objects.get(&id).and_then(|object| object.requests.first_overdue(now))
    }

    fn handle_late_request(&mut self, now: Instant, id: ObjectId, index: u32, node: NodeId) {
        let Some(link) = self.links.get_mut(&node) else {
            self.end_request(id, index, node);
            return;
        };
        if link.record_late(now) {
            self.suspend(node);
            return;
        }
        let later = now.after(link.response_time() * 2);
        let Some(object) = self.objects.get_mut(&id) else { return };
        object.requests.extend_deadline(index, node, later);
        if object.requests.for_chunk(index).len() >= REQUESTS_PER_CHUNK_MAX {
            return;
        }
        if let Some(other) = self.choose_source(id, index) {
            self.record_request(now, id, index, other);
            self.send(other, SwarmMessage::Request { object: id, indexes: vec![index] });
        }
    }

    /// Stops sending requests to a neighbor that does not respond. Its chunks do not count as
    /// copies meanwhile.
    fn suspend(&mut self, node: NodeId) {
        for id in self.order.clone() {
            self.cancel_requests_to(id, node);
        }
    }

    /// Cancels the pending requests to a neighbor that is suspended or penalized.
    pub(super) fn cancel_requests_to(&mut self, id: ObjectId, node: NodeId) {
        let indexes = self.end_requests_to(id, node);
        if !indexes.is_empty() {
            self.send(node, SwarmMessage::Cancel { object: id, indexes });
        }
        self.update_counted(id, node);
    }
}

/// Returns the neighbor with the lowest cost for a chunk, among those with room for one more
/// request.
///
/// Returns `None` if that is the origin and a busy neighbor costs less. The busy neighbor is worth
/// waiting for: few nodes have the chunk yet, and all others would turn to the origin too.
///
/// A neighbor in another zone is chosen only if no neighbor in the local zone has the chunk, or if
/// a request for the chunk is already late.
fn cheapest_source(
    object: &ObjectState,
    links: &SwarmNeighbors,
    index: u32,
    limit: u64,
    rng: &mut Rng,
) -> Option<NodeId> {
    let pending = object.requests.for_chunk(index);
    let mut best: Option<(u64, NodeId)> = None;
    let mut lowest_busy_cost = u64::MAX;
    let mut local_holder = false;
    for (&node, view) in &object.views {
        if !view.counted || !view.have.contains(index) {
            continue;
        }
        let Some(link) = links.get(&node) else { continue };
        local_holder |= !link.is_remote_zone;
        if pending.iter().any(|request| request.to == node) {
            continue;
        }
        let expected = u64::try_from(link.response_time().as_micros()).unwrap_or(u64::MAX);
        let origin = if view.origin { ORIGIN_COST } else { 1 };
        let distance = if link.is_remote_zone { REMOTE_ZONE_COST } else { 1 };
        // Neighbors with similar costs share the load at random.
        let jitter = 8 + rng.below(4);
        let queue = u64::from(link.pending_requests) + 1;
        let cost = expected.saturating_mul(queue * origin * distance * jitter);
        if u64::from(link.pending_requests) >= limit {
            lowest_busy_cost = lowest_busy_cost.min(cost);
        } else if best.is_none_or(|(least, _)| cost < least) {
            best = Some((cost, node));
        }
    }
    let is_origin = |node: &NodeId| object.views.get(node).is_some_and(|view| view.origin);
    let best = best.filter(|(cost, node)| !is_origin(node) || *cost < lowest_busy_cost);
    let is_local = |node: &NodeId| links.get(node).is_some_and(|link| !link.is_remote_zone);
    let is_allowed = |node: &NodeId| !local_holder || !pending.is_empty() || is_local(node);
    best.map(|(_, node)| node).filter(is_allowed)
}
