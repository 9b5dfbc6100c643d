//! Handles received blocks: ends their requests, announces them, and penalizes senders of corrupt
//! ones.
//!
//! The origin is the node where an object was published. A node that gets a block from it without a
//! request owes the block to its neighbors. A view is the state of one neighbor for one object.

use super::announce::AnnounceUrgency;
use super::event::{Misbehavior, Output};
use super::machine::Swarm;
use super::{ObjectId, SwarmMessage};
use crate::chunk::ChunkSet;
use baton_base::id::NodeId;
use baton_base::time::Instant;

impl Swarm {
    pub(super) fn on_chunks_verified(
        &mut self,
        now: Instant,
        object_id: ObjectId,
        chunks: ChunkSet,
        wire_bytes: u32,
        from: NodeId,
    ) {
        let Some(object) = self.objects.get_mut(&object_id) else { return };
        object.record_chunks(from, chunks, wire_bytes);
        // An honest sender stays within one block.
        let mut blocks =
            Vec::from_iter(chunks.iter().filter_map(|chunk| object.blocks.block_of(chunk)));
        blocks.dedup();
        blocks.retain(|block| {
            object.blocks.chunks_of(*block).all(|chunk| object.chunks.contains(chunk))
        });
        for index in blocks {
            self.on_block_complete(now, object_id, index, wire_bytes, from);
        }
    }

    fn on_block_complete(
        &mut self,
        now: Instant,
        object_id: ObjectId,
        index: u32,
        wire_bytes: u32,
        from: NodeId,
    ) {
        let Some(object) = self.objects.get_mut(&object_id) else { return };
        let Some(len) = object.block_len(index) else { return };
        let is_new = object.have.insert(index);
        self.flow_control.on_received(len);
        if let Some(link) = self.neighbors.get_mut(&from) {
            link.reset_late_requests();
        }
        if !is_new {
            // The sender waits for its ack even for a duplicate.
            self.announce_to(now, object_id, from, index, AnnounceUrgency::Now);
            return;
        }
        object.refresh_at = now.after(object.refresh_backoff.delay());
        let promise =
            object.missing_blocks.mark_received(index).filter(|promise| promise.sender == from);
        if let Some(promise) = promise {
            object.record_push_delay(now.since(promise.promised_at));
        }
        let complete = !object.is_incomplete();
        let was_requested = self.finish_requests(now, object_id, index, from);
        if was_requested {
            self.download_throttle.refund(len.saturating_sub(wire_bytes).into());
        }
        self.announce(now, object_id, index, from, was_requested);
        if complete {
            self.outputs.push_back(Output::Complete { object: object_id });
        }
    }

    /// Ends all requests for a block that arrived. Returns true if the block was requested from
    /// `from`.
    fn finish_requests(
        &mut self,
        now: Instant,
        object_id: ObjectId,
        index: u32,
        from: NodeId,
    ) -> bool {
        let Some(object) = self.objects.get_mut(&object_id) else { return false };
        let len = object.block_len(index).unwrap_or(0);
        let requests = object.requests.remove_block(index);
        let scale = object.timeout_scale(len);
        for request in &requests {
            self.flow_control.on_request_ended(len);
            let Some(link) = self.neighbors.get_mut(&request.to) else { continue };
            link.pending_requests = link.pending_requests.saturating_sub(1);
            if request.to == from {
                link.record_delivery(now.since(request.sent_at).div_f64(scale));
            } else {
                self.send(
                    request.to,
                    SwarmMessage::Cancel { object: object_id, indexes: vec![index] },
                );
            }
        }
        requests.iter().any(|request| request.to == from)
    }

    /// Announces a new block to the neighbors. If this node is the block's first receiver, it also
    /// promises to forward it.
    fn announce(
        &mut self,
        now: Instant,
        object_id: ObjectId,
        index: u32,
        from: NodeId,
        was_requested: bool,
    ) {
        let forward_targets =
            if was_requested { Vec::new() } else { self.forward_targets(object_id, index, from) };
        let is_from_remote_zone = self.is_in_remote_zone(from);
        let Some(object) = self.objects.get_mut(&object_id) else { return };
        object.import.record_arrival(was_requested);
        let is_from_origin = object.views.get(&from).is_some_and(|view| view.is_origin);
        if is_from_origin && !was_requested {
            object.received_first.insert(index);
        }
        // A sender waits for the ack only if it has more to send.
        let is_awaited = was_requested
            || is_from_origin
            || is_from_remote_zone
            || object.missing_blocks.has_promise_from(from);
        let has_requested_recently = |node: &NodeId| {
            self.neighbors.get(node).is_some_and(|link| link.has_requested_recently(now))
        };
        let is_local =
            |node: &NodeId| self.neighbors.get(node).is_some_and(|link| !link.is_remote_zone);
        let mut due_now = Vec::new();
        for (&node, view) in &mut object.views {
            let is_missing = !view.have.contains(index);
            let urgency = match () {
                () if is_missing && forward_targets.contains(&node) => AnnounceUrgency::Owed,
                () if node == from && is_awaited => AnnounceUrgency::Now,
                // Nobody else in this zone has the block yet.
                () if is_missing && (is_from_remote_zone || is_from_origin) && is_local(&node) => {
                    AnnounceUrgency::Now
                }
                () if is_missing && has_requested_recently(&node) => AnnounceUrgency::Soon,
                () => AnnounceUrgency::Later,
            };
            view.announcements.has_ack |= node == from;
            if urgency == AnnounceUrgency::Owed {
                view.owed.push_back(index);
                object.may_have_work = true;
            }
            if self.announcements.add(
                now,
                (object_id, node),
                &mut view.announcements,
                index,
                urgency,
            ) {
                due_now.push(node);
            }
        }
        for node in due_now {
            self.flush(now, object_id, node);
        }
    }

    /// Handles corrupt chunks: their sender gets no requests for this object for a while.
    pub(super) fn on_chunks_corrupt(
        &mut self,
        now: Instant,
        object_id: ObjectId,
        chunks: ChunkSet,
        from: NodeId,
    ) {
        self.report_misbehavior(from, Misbehavior::Corrupt);
        let object = self.objects.get(&object_id);
        if let Some(index) = object.and_then(|object| object.blocks.block_of(chunks.first())) {
            self.send(from, SwarmMessage::Refuse { object: object_id, indexes: vec![index] });
        }
        self.peer_penalties.penalize(now, object_id, from);
        self.cancel_requests_to(object_id, from);
    }
}
