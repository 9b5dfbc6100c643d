//! Chooses the next block to upload and its receiver: first-pass blocks of an origin, then
//! requested blocks, then promised ones.
//!
//! The origin is the node where an object was published. In its first pass it sends each block
//! once, and the receiver forwards it; a receiver's debt is the number of copies that it still has
//! to forward. A view is the state of one neighbor for one object. Each upload occupies a slot, or
//! some parts of one.

use std::collections::BTreeMap;

use super::bandwidth::{Rate, Throttle};
use super::event::{Output, TransferCommand};
use super::machine::Swarm;
use super::neighbor::{SwarmNeighbor, SwarmNeighbors};
use super::object::{FAILED_PUSHES_MAX, NeighborView, ObjectState};
use super::seeding::FirstPass;
use super::uploads::{SLOT_PARTS, UPLOADS_MAX, Uploads, slot_parts};
use super::{ObjectId, ReleasePart};
use crate::chunk::ChunkSet;
use baton_base::failpoint::{self, Failpoint};
use baton_base::id::NodeId;
use baton_base::time::Instant;

impl Swarm {
    /// Starts uploads while there is a free slot and something to send.
    pub(super) fn start_uploads(&mut self, now: Instant) {
        self.take_back_overdue_blocks(now);
        self.reveal_after_first_pass();
        while let Some((object_id, to, index)) = self.next_upload(now) {
            self.start_upload(now, object_id, to, index);
        }
    }

    /// Takes the last blocks of a first pass back from slow receivers, so that they go to others.
    fn take_back_overdue_blocks(&mut self, now: Instant) {
        let mut overdue_uploads = Vec::new();
        for (&object_id, object) in &mut self.objects {
            let Some(first_pass) = &mut object.first_pass else { continue };
            while let Some((index, from)) = first_pass.take_back(now) {
                overdue_uploads.push((from, object_id, index));
            }
        }
        for key in overdue_uploads {
            self.cancel_upload(key);
            if let Some(neighbor) = self.neighbors.get_mut(&key.0) {
                neighbor.acknowledge(key.1, key.2);
            }
        }
    }

    fn next_upload(&mut self, now: Instant) -> Option<(ObjectId, NodeId, u32)> {
        if !self.uploads.has_slot(now) || !self.upload_throttle.allows_transfer(now) {
            return None;
        }
        let is_large_mesh = self.is_large_mesh();
        for &object_id in &self.objects_by_priority {
            let Some(object) = self.objects.get_mut(&object_id) else { continue };
            if !object.has_work() {
                continue;
            }
            let parts_limit = receiver_parts_limit(object);
            let (neighbors, uploads) = (&self.neighbors, &self.uploads);
            let first_pass_upload =
                next_first_pass_upload(now, object_id, object, neighbors, uploads, parts_limit);
            let next = first_pass_upload.or_else(|| {
                next_queued_upload(
                    now,
                    object_id,
                    object,
                    neighbors,
                    uploads,
                    parts_limit,
                    is_large_mesh,
                )
            });
            if let Some((to, index)) = next {
                return Some((object_id, to, index));
            }
        }
        None
    }

    fn start_upload(&mut self, now: Instant, object_id: ObjectId, to: NodeId, index: u32) {
        let Some(object) = self.objects.get(&object_id) else { return };
        let Some(chunks) = object.chunks_to_send(index, to) else { return };
        let len = object.blocks.bytes_of(chunks);
        let policy = self.choose_form(object_id, to, len);
        let Some(neighbor) = self.neighbors.get_mut(&to) else { return };
        neighbor.record_sent(now, object_id, index, len);
        self.uploads_started += 1;
        neighbor.last_upload = self.uploads_started;
        neighbor.upload_parts += slot_parts(len);
        self.uploads.start(now, (to, object_id, index), slot_parts(len), chunks);
        let upload = TransferCommand::Upload { to, object: object_id, chunks, policy };
        self.outputs.push_back(Output::Transfer(upload));
        self.update_throttles(object_id, to, len, |throttle, bytes, limit| {
            throttle.charge(now, bytes, Some(limit));
        });
    }

    /// Calls `update` for each bandwidth limit that `len` bytes of an upload count against. All
    /// nodes in this zone that know the object share the link to another zone evenly.
    fn update_throttles(
        &mut self,
        object_id: ObjectId,
        to: NodeId,
        len: u32,
        update: impl Fn(&mut Throttle, u64, Rate),
    ) {
        if let Some(limit) = self.bandwidth.upload {
            update(&mut self.upload_throttle, len.into(), limit);
        }
        let Some(limit) = self.bandwidth.between_zones else { return };
        let neighbor = self.neighbors.get(&to).filter(|neighbor| neighbor.is_remote_zone);
        let Some((zone, mut throttle)) = neighbor.map(|it| (it.zone.clone(), it.throttle)) else {
            return;
        };
        let views = self.objects.get(&object_id).into_iter().flat_map(|object| &object.views);
        let nodes_sharing_link =
            1 + views.filter(|(node, _)| !self.is_in_remote_zone(**node)).count() as u64;
        update(&mut throttle, u64::from(len) * nodes_sharing_link, limit);
        self.neighbors
            .values_mut()
            .filter(|it| it.zone == zone)
            .for_each(|it| it.throttle = throttle);
    }

    pub(super) fn on_uploaded(
        &mut self,
        now: Instant,
        to: NodeId,
        object_id: ObjectId,
        chunks: ChunkSet,
        wire_bytes: u32,
    ) {
        let Some(object) = self.objects.get_mut(&object_id) else { return };
        let Some(index) = object.blocks.block_of(chunks.first()) else { return };
        let plain_bytes = object.blocks.bytes_of(chunks);
        let saved_bytes = plain_bytes.saturating_sub(wire_bytes);
        object.progress.bytes_sent += u64::from(plain_bytes);
        object.progress.bytes_saved_sending += u64::from(saved_bytes);
        if let Some(neighbor) = self.neighbors.get_mut(&to) {
            neighbor.record_wire_bytes(object_id, index, wire_bytes);
        }
        self.update_throttles(object_id, to, saved_bytes, |throttle, bytes, _| {
            throttle.refund(bytes)
        });
        if let Some(parts) = self.uploads.finish(now, &(to, object_id, index)) {
            self.free_slot(to, parts);
        }
    }

    pub(super) fn on_upload_failed(&mut self, to: NodeId, object_id: ObjectId, chunks: ChunkSet) {
        let object = self.objects.get(&object_id);
        let Some(index) = object.and_then(|object| object.blocks.block_of(chunks.first())) else {
            return;
        };
        let Some(upload) = self.uploads.end(&(to, object_id, index)) else { return };
        self.free_slot(to, upload.parts);
        if let Some(neighbor) = self.neighbors.get_mut(&to) {
            neighbor.acknowledge(object_id, index);
        }
        self.record_push_failure(object_id, to, index);
    }

    pub(super) fn free_slot(&mut self, to: NodeId, parts: u32) {
        if let Some(neighbor) = self.neighbors.get_mut(&to) {
            neighbor.upload_parts = neighbor.upload_parts.saturating_sub(parts);
        }
    }

    /// Reveals the blocks of each origin whose first pass is over, so that neighbors can request
    /// them.
    fn reveal_after_first_pass(&mut self) {
        let mut interests = Vec::new();
        for (&object_id, object) in &mut self.objects {
            if !object.revealed && object.first_pass.as_ref().is_some_and(|it| it.is_done()) {
                object.revealed = true;
                // Only releases are reported here. A portion has no manifest.
                if object_id.part == ReleasePart::Content
                    && self
                        .objects_by_priority
                        .contains(&ObjectId { part: ReleasePart::Manifest, ..object_id })
                {
                    tracing::info!(
                        release = object_id.release.short(),
                        "every block was sent once"
                    );
                    failpoint::reach(Failpoint::SeededOnce);
                }
                let interest = object.interest(object_id, false);
                interests.extend(object.views.keys().map(|&node| (node, interest.clone())));
            }
        }
        for (to, interest) in interests {
            self.send(to, interest);
        }
    }
}

/// Returns the slot parts that the uploads to one receiver may occupy. The limit is low if there
/// are many receivers, so that a slow one does not take all slots.
fn receiver_parts_limit(object: &ObjectState) -> u32 {
    let receivers = object.views.values().filter(|view| !view.have.is_full()).count();
    UPLOADS_MAX / u32::try_from(receivers).unwrap_or(u32::MAX).clamp(1, UPLOADS_MAX) * SLOT_PARTS
}

/// Returns the next block of the first pass and its receiver: among the nodes that are missing the
/// block, the one with the least debt. A slow receiver gets only blocks that no other receiver is
/// missing.
fn next_first_pass_upload(
    now: Instant,
    object_id: ObjectId,
    object: &mut ObjectState,
    neighbors: &SwarmNeighbors,
    uploads: &Uploads,
    parts_limit: u32,
) -> Option<(NodeId, u32)> {
    let first_pass = object.first_pass.as_mut().filter(|first_pass| !first_pass.all_sent())?;
    let (views, blocks) = (&object.views, &object.blocks);
    if views.is_empty() {
        return None;
    }
    let accepts_pushes = |(node, view): &(&NodeId, &NeighborView)| {
        let has_credit = neighbors.get(node).is_some_and(SwarmNeighbor::accepts_pushes);
        has_credit && view.failed_pushes < FAILED_PUSHES_MAX && !view.have.is_full()
    };
    let receivers: Vec<_> = views.iter().filter(accepts_pushes).collect();
    // No receiver is missing these blocks, because the receivers got them from each other.
    first_pass.skip_while(|index| receivers.iter().all(|(_, view)| view.have.contains(index)));
    for rank in rank_receivers(now, receivers, first_pass, neighbors) {
        let neighbor_if_free = |node: &NodeId| {
            neighbors.get(node).filter(|neighbor| {
                neighbor.can_start_upload(now, parts_limit) && neighbor.has_credit_for(1)
            })
        };
        let free_receivers =
            rank.iter().filter_map(|(node, view)| Some((**node, *view, neighbor_if_free(node)?)));
        let free_receivers: Vec<_> = free_receivers.collect();
        let needs_block = |(node, view, _): &(NodeId, &NeighborView, &SwarmNeighbor), index| {
            !view.have.contains(index) && !uploads.contains(&(*node, object_id, index))
        };
        let is_needed = |index| free_receivers.iter().any(|it| needs_block(it, index));
        let next_index =
            if free_receivers.is_empty() { None } else { first_pass.find_unsent(is_needed) };
        if let Some(index) = next_index {
            let len = blocks.len_of(index).unwrap_or(0);
            // The receiver forwards the block to all others. A receiver with much debt would keep
            // them waiting.
            let eligible_receivers = free_receivers
                .iter()
                .filter(|receiver| needs_block(receiver, index) && receiver.2.has_credit_for(len));
            let least_indebted = eligible_receivers
                .map(|(node, _, neighbor)| (first_pass.debt(*node), neighbor.last_upload, *node))
                .min();
            let (_, _, to) = least_indebted?;
            let missing_count = views.values().filter(|view| !view.have.contains(index)).count();
            let copies_to_forward =
                u32::try_from(missing_count).unwrap_or(u32::MAX).saturating_sub(1);
            first_pass.assign(now, index, to, copies_to_forward);
            return Some((to, index));
        }
        let is_missing = |index| rank.iter().any(|(_, view)| !view.have.contains(index));
        if first_pass.find_unsent(is_missing).is_some() {
            return None; // wait for a busy receiver before using a slow one
        }
    }
    None
}

/// Sorts the receivers of a first pass into three ranks, the best first. Slow receivers come last.
///
/// A receiver in the best rank reaches at least as many zones as the median receiver. A block that
/// goes to another zone first has to come back. So receivers in other zones drop to the second rank
/// if more than 4/3 copies per block would otherwise cross one link.
fn rank_receivers<'a>(
    now: Instant,
    receivers: Vec<(&'a NodeId, &'a NeighborView)>,
    first_pass: &FirstPass,
    neighbors: &SwarmNeighbors,
) -> [Vec<(&'a NodeId, &'a NeighborView)>; 3] {
    let slow_threshold = first_pass.slow_threshold(now);
    let lag_threshold =
        first_pass.lag_threshold(receivers.iter().map(|(_, view)| view.have.count()));
    let (slow, fast): (Vec<_>, Vec<_>) = receivers.into_iter().partition(|(node, view)| {
        view.have.count() < lag_threshold || first_pass.is_slow(now, **node, slow_threshold)
    });
    // The median, because a single neighbor may lie.
    let reachable_zones =
        |node: &NodeId| neighbors.get(node).map_or(0, |neighbor| neighbor.reachable_zones);
    let mut zone_counts: Vec<_> = fast.iter().map(|(node, _)| reachable_zones(node)).collect();
    zone_counts.sort_unstable();
    let median_zone_count = zone_counts.get(zone_counts.len() / 2).copied().unwrap_or_default();
    let (fast, mut reaching_few_zones): (Vec<_>, Vec<_>) =
        fast.into_iter().partition(|(node, _)| reachable_zones(node) >= median_zone_count);
    let other_zone =
        |node: &NodeId| neighbors.get(node).filter(|it| it.is_remote_zone).map(|it| &it.zone);
    let (mut local, mut remote): (Vec<_>, Vec<_>) =
        fast.into_iter().partition(|(node, _)| other_zone(node).is_none());
    let mut receivers_per_zone = BTreeMap::<_, usize>::new();
    remote
        .iter()
        .for_each(|(node, _)| *receivers_per_zone.entry(other_zone(node)).or_default() += 1);
    let crossings = local.len() + 2 * receivers_per_zone.into_values().max().unwrap_or_default();
    if 3 * crossings <= 4 * (local.len() + remote.len()) {
        local.append(&mut remote);
    }
    remote.append(&mut reaching_few_zones);
    [local, remote, slow]
}

/// Returns the next requested or promised block, and its receiver. Receivers are ordered by:
///
/// - fewest uploads in progress
/// - other zones first, because a whole zone waits for such a receiver
/// - in a large mesh (`is_large_mesh`), fewest blocks
/// - least recently served
///
/// Without the third criterion, a receiver with busy neighbors would finish long after the others:
/// in `netsim scale` with 200 and 300 nodes, a release then takes a tenth longer to reach all
/// nodes.
fn next_queued_upload(
    now: Instant,
    object_id: ObjectId,
    object: &mut ObjectState,
    neighbors: &SwarmNeighbors,
    uploads: &Uploads,
    parts_limit: u32,
    is_large_mesh: bool,
) -> Option<(NodeId, u32)> {
    let waiting_views = object.views.iter().filter(|(_, view)| view.has_work());
    let free_receivers = waiting_views.filter_map(|(&node, view)| {
        let neighbor =
            neighbors.get(&node).filter(|neighbor| neighbor.can_start_upload(now, parts_limit))?;
        let block_count = if is_large_mesh { view.have.count() } else { 0 };
        Some((
            neighbor.upload_parts,
            !neighbor.is_remote_zone,
            block_count,
            neighbor.last_upload,
            node,
        ))
    });
    let mut free_receivers: Vec<(u32, bool, u32, u64, NodeId)> = free_receivers.collect();
    free_receivers.sort_unstable();
    for (.., node) in free_receivers {
        let (Some(neighbor), Some(view)) = (neighbors.get(&node), object.views.get_mut(&node))
        else {
            continue;
        };
        let in_flight = |index: u32| uploads.contains(&(node, object_id, index));
        let len_of = |index: u32| object.blocks.len_of(index).unwrap_or(0);
        if let Some(index) = next_block_for(view, neighbor, in_flight, len_of) {
            return Some((node, index));
        }
    }
    None
}

/// Returns the next block for one receiver: requested blocks first, then owed ones. Drops blocks
/// that the receiver got from elsewhere.
fn next_block_for(
    view: &mut NeighborView,
    neighbor: &SwarmNeighbor,
    in_flight: impl Fn(u32) -> bool,
    len_of: impl Fn(u32) -> u32,
) -> Option<u32> {
    while let Some(index) = view.requests.pop_front() {
        // The receiver may have got the block from another node while its request waited here.
        if !view.have.contains(index) && !in_flight(index) {
            return Some(index);
        }
    }
    while let Some(&index) = view.owed.front() {
        let needed = !view.have.contains(index) && !in_flight(index);
        // Later blocks wait too, because the oldest promise is the first to time out at the
        // receiver.
        if needed
            && (!neighbor.has_credit_for(len_of(index)) || view.failed_pushes >= FAILED_PUSHES_MAX)
        {
            return None;
        }
        view.owed.pop_front();
        if needed {
            return Some(index);
        }
    }
    None
}
