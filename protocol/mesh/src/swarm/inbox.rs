//! Handles control messages from neighbors. No message is trusted, because a neighbor may be faulty
//! or malicious.
//!
//! A view is the state of one neighbor for one object. The origin is the node where an object was
//! published; during its hold-off, it gets no requests. An owed or promised block is one that a
//! node will send without a request.

use super::event::{Misbehavior, Output, TransferCommand};
use super::machine::Swarm;
use super::neighbor::SwarmNeighbor;
use super::object::NeighborView;
use super::uploads::UploadKey;
use super::{Bitmap, ObjectId, SwarmMessage};
use baton_base::collect::CollectTree as _;
use baton_base::id::NodeId;
use baton_base::time::Instant;

/// Maximum number of queued requests of one neighbor. An honest one has at most half as many
/// pending.
pub(super) const REQUESTS_MAX: usize = 512;

impl Swarm {
    pub(super) fn on_message(&mut self, now: Instant, from: NodeId, message: SwarmMessage) {
        let Some(link) = self.neighbors.get_mut(&from) else { return };
        if !link.try_charge(now, message.cost()) {
            if link.should_report_flood(now) {
                self.report_misbehavior(from, Misbehavior::Flood);
            }
            return;
        }
        match message {
            SwarmMessage::Interest { object, unit: super::TransferUnit::Chunk, .. } => {
                self.drop_view(now, object, from);
            }
            SwarmMessage::Interest {
                object,
                have,
                is_origin: origin,
                wants_response: answer,
                refuses_patches,
                ..
            } => {
                if origin {
                    self.send_reach(from);
                }
                let has_missed_announcements = self.missed_announcements(object, from);
                let is_new =
                    self.objects.get(&object).is_some_and(|it| !it.views.contains_key(&from));
                self.on_interest(now, object, from, have, origin, refuses_patches);
                self.send_interest_if(object, from, answer || has_missed_announcements);
                if is_new {
                    self.supply_new_zone(now, object, from);
                }
            }
            SwarmMessage::Leave { object } => self.drop_view(now, object, from),
            SwarmMessage::Have { object, indexes, owed } => {
                self.on_have(now, object, from, &indexes, &owed);
            }
            SwarmMessage::Request { object, indexes } => {
                self.on_request(now, object, from, &indexes);
            }
            SwarmMessage::Cancel { object, indexes } => self.on_cancel(object, from, &indexes),
            SwarmMessage::Refuse { object, indexes } => self.on_refuse(object, from, &indexes),
            SwarmMessage::Credit { bytes } => link.set_credit(bytes),
            SwarmMessage::Reach { zones } => link.reachable_zones = zones,
        }
    }

    /// Returns whether a neighbor that joins the object now has missed announcements of local
    /// blocks. A block can overtake the first message of its sender, and is then announced only to
    /// the other neighbors. Without a response, this neighbor would send such blocks again and
    /// again.
    fn missed_announcements(&self, object_id: ObjectId, node: NodeId) -> bool {
        let object =
            self.objects.get(&object_id).filter(|object| !object.views.contains_key(&node));
        object.is_some_and(|object| !object.progress.bytes_received.is_empty())
    }

    fn on_interest(
        &mut self,
        now: Instant,
        object_id: ObjectId,
        from: NodeId,
        chunks: Bitmap,
        origin: bool,
        refuses_patches: bool,
    ) {
        let Some(object) = self.objects.get_mut(&object_id) else { return };
        if chunks.len() != object.chunks.len() {
            self.report_misbehavior(from, Misbehavior::OutOfRange);
            return;
        }
        let (have, is_incomplete) = (object.blocks.complete_in(&chunks), object.is_incomplete());
        let view = object
            .views
            .entry(from)
            .or_insert_with(|| NeighborView::new(have.len(), !is_incomplete));
        (view.is_origin, view.chunks, view.refuses_patches) = (origin, chunks, refuses_patches);
        // The origin reveals its blocks for the first time.
        if origin && is_incomplete && view.have.count() == 0 && have.count() > 0 {
            object.origin_hold_off.start(now, from);
        }
        let lost_blocks: Vec<u32> =
            view.have.iter().filter(|index| !have.contains(*index)).collect();
        lost_blocks.into_iter().for_each(|index| object.record_missing(from, index));
        self.update_source_eligibility(object_id, from);
        for index in have.iter() {
            self.on_neighbor_has_block(now, object_id, from, index);
        }
        self.end_hold_offs(now, object_id);
    }

    /// Decides whether a neighbor's blocks count as available copies. They do if the neighbor may
    /// get requests now.
    pub(super) fn update_source_eligibility(&mut self, object_id: ObjectId, node: NodeId) {
        let is_too_far = self.is_in_remote_zone(node) && !self.may_import(object_id);
        let Some(object) = self.objects.get_mut(&object_id) else { return };
        let suspended = self.neighbors.get(&node).is_some_and(SwarmNeighbor::is_suspended);
        let excluded = is_too_far || object.origin_hold_off.contains(node);
        object.set_source_eligibility(
            node,
            !suspended && !excluded && !self.peer_penalties.is_penalized(object_id, node),
        );
    }

    /// Ends the expired hold-offs of an object's origins, so that these origins can get requests.
    pub(super) fn end_hold_offs(&mut self, now: Instant, object_id: ObjectId) {
        let Some(object) = self.objects.get_mut(&object_id) else { return };
        let all_responded = object.views.len() >= self.neighbors.len();
        for node in object.origin_hold_off.expire(now, all_responded) {
            self.update_source_eligibility(object_id, node);
        }
    }

    /// Ends expired penalties, so that these peers get requests again.
    pub(super) fn end_penalties(&mut self, now: Instant) {
        for (object_id, node) in self.peer_penalties.expire(now) {
            self.update_source_eligibility(object_id, node);
        }
    }

    /// Sends a neighbor the list of local blocks, if `needed`. The list covers all pending
    /// announcements, except promises.
    fn send_interest_if(&mut self, object_id: ObjectId, to: NodeId, needed: bool) {
        let Some(object) = self.objects.get(&object_id).filter(|_| needed) else { return };
        let interest = object.interest(object_id, false);
        self.send(to, interest);
        // The neighbor ignored the last credit if it had not accepted this node as a neighbor yet.
        let granted_credit = self.neighbors.get(&to).map(|link| link.granted_credit);
        if let Some(bytes) = granted_credit.filter(|bytes| self.is_large_mesh() || *bytes == 0) {
            self.send(to, SwarmMessage::Credit { bytes });
        }
    }

    fn validate_indexes(&mut self, object_id: ObjectId, from: NodeId, indexes: &[u32]) -> bool {
        let object = self.objects.get(&object_id).filter(|object| object.views.contains_key(&from));
        let Some(object) = object else { return false };
        let all_in_range = indexes.iter().all(|index| *index < object.have.len());
        if !all_in_range {
            self.report_misbehavior(from, Misbehavior::OutOfRange);
        }
        all_in_range
    }

    fn on_have(
        &mut self,
        now: Instant,
        object_id: ObjectId,
        from: NodeId,
        have: &[u32],
        owed: &[u32],
    ) {
        if !self.validate_indexes(object_id, from, have)
            || !self.validate_indexes(object_id, from, owed)
        {
            return;
        }
        for &index in owed {
            self.on_promise(now, object_id, from, index);
            self.on_neighbor_has_block(now, object_id, from, index);
        }
        have.iter().for_each(|index| self.on_neighbor_has_block(now, object_id, from, *index));
        // The sender may wait for the ack of an earlier block before it sends the promised ones.
        if !owed.is_empty() {
            self.send_acks(now, object_id, from);
        }
    }

    fn on_promise(&mut self, now: Instant, object_id: ObjectId, sender: NodeId, index: u32) {
        let Some(object) = self.objects.get_mut(&object_id) else { return };
        if object.views.get(&sender).is_some_and(|view| view.is_eligible_source) {
            object.missing_blocks.promise(index, sender, now);
        }
    }

    fn on_neighbor_has_block(
        &mut self,
        now: Instant,
        object_id: ObjectId,
        node: NodeId,
        index: u32,
    ) {
        let Some(object) = self.objects.get_mut(&object_id) else { return };
        object.record_have(now, node, index);
        let Some(link) = self.neighbors.get_mut(&node) else { return };
        let (sent_block, is_uploading) =
            (link.take_unacked(object_id, index), link.upload_parts > 0);
        if let Some((view, sent)) = object.views.get_mut(&node).zip(sent_block) {
            view.failed_pushes = 0;
            // Only an origin, and a node that serves requests, get their acknowledgments at once.
            if object.is_origin || view.is_late {
                self.link_speed.record_ack(now, sent.at, sent.plain_bytes, sent.wire_bytes);
            }
        }
        if is_uploading {
            self.cancel_upload((node, object_id, index));
        }
    }

    fn on_request(&mut self, now: Instant, object_id: ObjectId, from: NodeId, indexes: &[u32]) {
        if !self.validate_indexes(object_id, from, indexes) {
            return;
        }
        let Some(object) = self.objects.get_mut(&object_id) else { return };
        let (mut refused_indexes, mut is_queue_full) = (Vec::new(), false);
        for &index in indexes {
            let serves = object.serves(index, from);
            let Some(view) = object.views.get_mut(&from) else { return };
            let in_flight = self.uploads.contains(&(from, object_id, index));
            if in_flight || view.requests.contains(&index) {
                continue;
            }
            is_queue_full |= view.requests.len() >= REQUESTS_MAX;
            if is_queue_full || !serves {
                refused_indexes.push(index);
            } else {
                view.requests.push_back(index);
                object.may_have_work = true;
                // A node that requests a block does not have it, whatever it said before.
                object.record_missing(from, index);
            }
        }
        if let Some(link) = self.neighbors.get_mut(&from) {
            link.record_request(now);
        }
        if !refused_indexes.is_empty() {
            self.send(from, SwarmMessage::Refuse { object: object_id, indexes: refused_indexes });
        }
        if is_queue_full {
            self.report_misbehavior(from, Misbehavior::TooManyRequests);
        }
    }

    fn on_cancel(&mut self, object_id: ObjectId, from: NodeId, indexes: &[u32]) {
        let view = self.objects.get_mut(&object_id).and_then(|object| object.views.get_mut(&from));
        let Some(view) = view else { return };
        let canceled = indexes.iter().collect_set();
        view.requests.retain(|index| !canceled.contains(index));
        view.owed.retain(|index| !canceled.contains(index));
        for &index in indexes {
            if let Some(link) = self.neighbors.get_mut(&from) {
                link.acknowledge(object_id, index);
            }
            if self.cancel_upload((from, object_id, index)) {
                self.record_push_failure(object_id, from, index);
            }
        }
    }

    fn on_refuse(&mut self, object_id: ObjectId, from: NodeId, indexes: &[u32]) {
        for &index in indexes {
            let was_unacked =
                self.neighbors.get_mut(&from).is_some_and(|it| it.acknowledge(object_id, index));
            if was_unacked {
                self.record_push_failure(object_id, from, index);
            } else if self.end_request(object_id, index, from) {
                let Some(object) = self.objects.get_mut(&object_id) else { return };
                object.record_missing(from, index);
            }
        }
    }

    pub(super) fn record_push_failure(&mut self, object_id: ObjectId, to: NodeId, index: u32) {
        if let Some(object) = self.objects.get_mut(&object_id) {
            object.record_push_failure(to, index);
        }
    }

    /// Cancels an upload. Returns true if it was in progress.
    pub(super) fn cancel_upload(&mut self, key: UploadKey) -> bool {
        let (to, object, _) = key;
        let Some(upload) = self.uploads.end(&key) else { return false };
        self.free_slot(to, upload.parts);
        let cancel = TransferCommand::CancelUpload { to, object, chunks: upload.chunks };
        self.outputs.push_back(Output::Transfer(cancel));
        true
    }

    /// Removes the state of a neighbor for an object.
    pub(super) fn drop_view(&mut self, now: Instant, object_id: ObjectId, node: NodeId) {
        self.end_requests_to(object_id, node);
        for key in self.uploads.matching(|key| (key.0, key.1) == (node, object_id)) {
            self.cancel_upload(key);
        }
        self.take_announcements(object_id, node, None);
        if let Some(link) = self.neighbors.get_mut(&node) {
            link.forget(object_id);
        }
        if let Some(object) = self.objects.get_mut(&object_id) {
            object.drop_view(now, node);
        }
    }
}
