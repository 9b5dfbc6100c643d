//! Requests missing chunks, and late ones from another neighbor.

use super::inbox::REQUESTS_MAX;
use super::machine::Swarm;
use super::neighbor::SwarmNeighbors;
use super::object::Object;
use super::pending_requests::Ask;
use super::{ObjectId, SwarmMessage};
use baton_base::id::NodeId;
use baton_base::rng::Rng;
use baton_base::time::Instant;
use std::collections::BTreeMap;

/// Maximum number of chunks considered at once, so that an event costs the same however many are missing.
const CANDIDATES: usize = 64;
/// Maximum number of neighbors that are asked for one chunk at the same time.
const COPIES_MAX: usize = 3;
/// Minimum number of requests that any neighbor may have pending, so that it never waits for the next one.
const PIPELINE_MIN: u64 = 2;
/// Cost factor of a chunk from another zone. Outweighs a full pipeline of requests to a neighbor in the own zone.
const FOREIGN_COST: u64 = 1_000;
/// Cost factor of a chunk from the origin, whose uplink all nodes share.
const ORIGIN_COST: u64 = 4;

impl Swarm {
    /// Requests as many chunks as may be on their way at once.
    pub(super) fn pull(&mut self, now: Instant) {
        for place in 0..self.order.len() {
            let Some(&id) = self.order.get(place) else { return };
            if !self.urgent.contains(&id.release) && self.is_fetching_urgently() {
                return;
            }
            self.pull_object(now, id);
        }
    }

    fn pull_object(&mut self, now: Instant, id: ObjectId) {
        let Some(object) = self.objects.get(&id) else { return };
        if object.rarest.nothing_ready() || !self.flow_control.may_ask(object.average()) {
            return;
        }
        let candidates = object.rarest.candidates(CANDIDATES, &mut self.rng);
        let mut requests = BTreeMap::<NodeId, Vec<u32>>::new();
        for index in candidates {
            let Some(object) = self.objects.get(&id) else { break };
            if !object.asks.of_chunk(index).is_empty() {
                continue;
            }
            let fits = self.flow_control.may_ask(object.len_of(index).unwrap_or(0));
            if !fits || !self.download.is_open(now) {
                break;
            }
            if let Some(to) = self.choose(id, index) {
                self.ask(now, id, index, to);
                requests.entry(to).or_default().push(index);
            }
        }
        for (to, indexes) in requests {
            self.send(to, SwarmMessage::Request { object: id, indexes });
        }
    }

    /// Returns the neighbor that has the chunk and is expected to deliver it first.
    fn choose(&mut self, id: ObjectId, index: u32) -> Option<NodeId> {
        let object = self.objects.get(&id)?;
        let average = u64::from(object.average());
        let links = u64::try_from(self.links.len().max(1)).unwrap_or(1);
        let share = self.flow_control.budget() / average.max(1) / links;
        let limit = share.clamp(PIPELINE_MIN, REQUESTS_MAX as u64 / 2);
        cheapest(object, &self.links, index, limit, &mut self.rng)
    }

    /// Records a request. The caller sends it.
    fn ask(&mut self, now: Instant, id: ObjectId, index: u32, to: NodeId) {
        let Some(object) = self.objects.get_mut(&id) else { return };
        let Some(link) = self.links.get_mut(&to) else { return };
        let len = object.len_of(index).unwrap_or(0);
        let late = object.rarest.asked(index);
        let factor = if object.endgame() { 1 } else { 2 };
        let patience = (link.patience() * factor).mul_f64(object.scale(len));
        object.asks.add(index, Ask { to, at: now, deadline: now.after(patience) });
        link.asked += 1;
        self.flow_control.asked(len);
        self.download.charge(now, len.into(), self.bandwidth.download);
        if let Some(late) = late.filter(|late| *late != to && self.links.contains_key(late)) {
            self.send(late, SwarmMessage::Cancel { object: id, indexes: vec![index] });
        }
    }

    /// Ends one request. Returns true if it was pending. If it was the last one, the chunk can be requested again.
    pub(super) fn end_ask(&mut self, id: ObjectId, index: u32, to: NodeId) -> bool {
        let Some(object) = self.objects.get_mut(&id) else { return false };
        if object.asks.end(index, to).is_none() {
            return false;
        }
        self.flow_control.ended(object.len_of(index).unwrap_or(0));
        if let Some(link) = self.links.get_mut(&to) {
            link.asked = link.asked.saturating_sub(1);
        }
        if object.asks.of_chunk(index).is_empty() {
            object.rarest.give_back(index);
        }
        true
    }

    /// Ends all requests to a neighbor for one object, and returns their chunks.
    pub(super) fn end_asks_of(&mut self, id: ObjectId, node: NodeId) -> Vec<u32> {
        let asked = self.objects.get(&id).map(|object| object.asks.of_node(node));
        let asked = asked.unwrap_or_default();
        for &index in &asked {
            self.end_ask(id, index, node);
        }
        asked
    }

    /// Handles requests and promises that are late.
    pub(super) fn handle_late(&mut self, now: Instant) {
        for id in self.order.clone() {
            let Some(object) = self.objects.get_mut(&id) else { continue };
            let patience = object.push_patience().as_micros();
            let patience = u64::try_from(patience).unwrap_or(u64::MAX);
            object.rarest.lapse(Instant::from_micros(now.as_micros().saturating_sub(patience) + 1));
            while let Some((index, node)) = self.late(now, id) {
                self.handle_late_ask(now, id, index, node);
            }
        }
    }

    fn late(&self, now: Instant, id: ObjectId) -> Option<(u32, NodeId)> {
        self.objects.get(&id).and_then(|object| object.asks.late(now))
    }

    fn handle_late_ask(&mut self, now: Instant, id: ObjectId, index: u32, node: NodeId) {
        let Some(link) = self.links.get_mut(&node) else {
            self.end_ask(id, index, node);
            return;
        };
        if link.late(now) {
            self.suspend(node);
            return;
        }
        let later = now.after(link.expected() * 2);
        let Some(object) = self.objects.get_mut(&id) else { return };
        object.asks.extend(index, node, later);
        if object.asks.of_chunk(index).len() >= COPIES_MAX {
            return;
        }
        if let Some(other) = self.choose(id, index) {
            self.ask(now, id, index, other);
            self.send(other, SwarmMessage::Request { object: id, indexes: vec![index] });
        }
    }

    /// Stops asking a neighbor that does not answer. Its chunks no longer count as copies.
    fn suspend(&mut self, node: NodeId) {
        for id in self.order.clone() {
            self.withdraw(id, node);
        }
    }

    /// Cancels the pending requests to a neighbor that is not to be asked now.
    pub(super) fn withdraw(&mut self, id: ObjectId, node: NodeId) {
        let indexes = self.end_asks_of(id, node);
        if !indexes.is_empty() {
            self.send(node, SwarmMessage::Cancel { object: id, indexes });
        }
        self.recount(id, node);
    }
}

/// Returns the neighbor with the lowest cost for a chunk, among those with room for one more request. Returns
/// `None` if that is the origin and a busy neighbor costs less. That neighbor is worth waiting for: few nodes
/// have the chunk yet, and all others would turn to the origin. A neighbor in another zone
/// is asked only if none in the own zone has the chunk, or if a request for it is already late.
fn cheapest(
    object: &Object,
    links: &SwarmNeighbors,
    index: u32,
    limit: u64,
    rng: &mut Rng,
) -> Option<NodeId> {
    let asked = object.asks.of_chunk(index);
    let mut best: Option<(u64, NodeId)> = None;
    let mut least_of_busy = u64::MAX;
    let mut local_holder = false;
    for (&node, view) in &object.views {
        if !view.counted || !view.have.contains(index) {
            continue;
        }
        let Some(link) = links.get(&node) else { continue };
        local_holder |= !link.foreign;
        if asked.iter().any(|ask| ask.to == node) {
            continue;
        }
        let expected = u64::try_from(link.expected().as_micros()).unwrap_or(u64::MAX);
        let origin = if view.origin { ORIGIN_COST } else { 1 };
        let distance = if link.foreign { FOREIGN_COST } else { 1 };
        // Neighbors with similar costs share the load at random.
        let luck = 8 + rng.below(4);
        let queue = u64::from(link.asked) + 1;
        let cost = expected.saturating_mul(queue * origin * distance * luck);
        if u64::from(link.asked) >= limit {
            least_of_busy = least_of_busy.min(cost);
        } else if best.is_none_or(|(least, _)| cost < least) {
            best = Some((cost, node));
        }
    }
    let is_origin = |node: &NodeId| object.views.get(node).is_some_and(|view| view.origin);
    let best = best.filter(|(cost, node)| !is_origin(node) || *cost < least_of_busy);
    let near = |node: &NodeId| links.get(node).is_some_and(|link| !link.foreign);
    let may = |node: &NodeId| !local_holder || !asked.is_empty() || near(node);
    best.map(|(_, node)| node).filter(may)
}
