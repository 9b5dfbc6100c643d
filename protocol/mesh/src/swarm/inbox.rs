//! Handles the messages of neighbors. Any of them may be a lie.

use super::event::{Misbehavior, Output, TransferCommand};
use super::machine::Swarm;
use super::neighbor::SwarmNeighbor;
use super::object::View;
use super::uploads::UploadKey;
use super::{Bitmap, ObjectId, SwarmMessage};
use baton_base::collect::CollectTree as _;
use baton_base::id::NodeId;
use baton_base::time::Instant;

/// Maximum number of queued requests of one neighbor. An honest one has at most half as many pending.
pub(super) const REQUESTS_MAX: usize = 512;

impl Swarm {
    pub(super) fn message(&mut self, now: Instant, from: NodeId, message: SwarmMessage) {
        let Some(link) = self.links.get_mut(&from) else { return };
        if !link.afford(now, message.cost()) {
            if link.report_flood(now) {
                self.misbehaved(from, Misbehavior::Flood);
            }
            return;
        }
        match message {
            SwarmMessage::Interest { object, have, origin, answer } => {
                if origin {
                    self.tell_reach(from);
                }
                let unaware = self.is_unaware(object, from);
                let is_new =
                    self.objects.get(&object).is_some_and(|it| !it.views.contains_key(&from));
                self.interest(now, object, from, &have, origin);
                self.answer(object, from, answer || unaware);
                if is_new {
                    self.supply_new_zone(now, object, from);
                }
            }
            SwarmMessage::Leave { object } => self.drop_view(now, object, from),
            SwarmMessage::Have { object, indexes, owed } => {
                self.haves(now, object, from, &indexes, &owed);
            }
            SwarmMessage::Request { object, indexes } => {
                self.requested(now, object, from, &indexes);
            }
            SwarmMessage::Cancel { object, indexes } => self.canceled(object, from, &indexes),
            SwarmMessage::Refuse { object, indexes } => self.refused(object, from, &indexes),
            SwarmMessage::Credit { bytes } => link.set_credit(bytes),
            SwarmMessage::Reach { zones } => link.reach = zones,
        }
    }

    /// Returns whether a neighbor that joins the object now was not told of chunks that are here. A chunk can
    /// overtake the first message of its sender, and is then announced only to the other neighbors. Without
    /// an answer, this neighbor would send such chunks again and again.
    fn is_unaware(&self, id: ObjectId, node: NodeId) -> bool {
        let object = self.objects.get(&id).filter(|object| !object.views.contains_key(&node));
        object.is_some_and(|object| !object.progress.bytes_received.is_empty())
    }

    fn interest(&mut self, now: Instant, id: ObjectId, from: NodeId, have: &Bitmap, origin: bool) {
        let Some(object) = self.objects.get_mut(&id) else { return };
        if have.len() != object.have.len() {
            self.misbehaved(from, Misbehavior::OutOfRange);
            return;
        }
        let missing = object.incomplete();
        let view = object.views.entry(from).or_insert_with(|| View::new(have.len()));
        view.origin = origin;
        if origin && missing && view.have.count() == 0 && have.count() > 0 {
            object.origin_hold_off.begin(now, from);
        }
        let lost: Vec<u32> = view.have.iter().filter(|index| !have.contains(*index)).collect();
        lost.into_iter().for_each(|index| object.note_lack(from, index));
        self.recount(id, from);
        for index in have.iter() {
            self.has(now, id, from, index);
        }
        self.end_hold_offs(now, id);
    }

    /// Counts a neighbor's chunks as copies if it may be asked for them now.
    pub(super) fn recount(&mut self, id: ObjectId, node: NodeId) {
        let is_too_far = self.is_foreign(node) && !self.imports(id);
        let Some(object) = self.objects.get_mut(&id) else { return };
        let suspended = self.links.get(&node).is_some_and(SwarmNeighbor::suspended);
        let spared = is_too_far || object.origin_hold_off.holds(node);
        object.set_counted(node, !suspended && !spared && !self.peer_penalty.holds(id, node));
    }

    /// Ends the hold-offs of an object's origins that are over, so that these can be asked.
    pub(super) fn end_hold_offs(&mut self, now: Instant, id: ObjectId) {
        let Some(object) = self.objects.get_mut(&id) else { return };
        let all_spoke = object.views.len() >= self.links.len();
        for node in object.origin_hold_off.end(now, all_spoke) {
            self.recount(id, node);
        }
    }

    /// Ends the penalties that are over, so that these peers are asked again.
    pub(super) fn end_penalties(&mut self, now: Instant) {
        for (id, node) in self.peer_penalty.end(now) {
            self.recount(id, node);
        }
    }

    /// Tells a neighbor which chunks are here, if `wanted`. This covers all announcements that were not sent
    /// yet, except promises.
    fn answer(&mut self, id: ObjectId, to: NodeId, wanted: bool) {
        let Some(object) = self.objects.get(&id).filter(|_| wanted) else { return };
        let interest = object.interest(id, false);
        self.send(to, interest);
        // The neighbor ignored the last credit if it had not accepted this node as a neighbor yet.
        let told = self.links.get(&to).map(|link| link.told);
        if let Some(bytes) = told.filter(|bytes| self.is_large() || *bytes == 0) {
            self.send(to, SwarmMessage::Credit { bytes });
        }
    }

    fn in_range(&mut self, id: ObjectId, from: NodeId, indexes: &[u32]) -> bool {
        let Some(object) = self.objects.get(&id) else { return false };
        let known = object.views.contains_key(&from);
        let fits = indexes.iter().all(|index| *index < object.have.len());
        if !fits {
            self.misbehaved(from, Misbehavior::OutOfRange);
        }
        known && fits
    }

    fn haves(&mut self, now: Instant, id: ObjectId, from: NodeId, have: &[u32], owed: &[u32]) {
        if !self.in_range(id, from, have) || !self.in_range(id, from, owed) {
            return;
        }
        for &index in owed {
            self.promised(now, id, from, index);
            self.has(now, id, from, index);
        }
        have.iter().for_each(|index| self.has(now, id, from, *index));
        // The sender may wait for the receipt of an earlier chunk before it sends the promised ones.
        if !owed.is_empty() {
            self.send_receipts(now, id, from);
        }
    }

    fn promised(&mut self, now: Instant, id: ObjectId, by: NodeId, index: u32) {
        let Some(object) = self.objects.get_mut(&id) else { return };
        if object.views.get(&by).is_some_and(|view| view.counted) {
            object.rarest.promise(index, by, now);
        }
    }

    fn has(&mut self, now: Instant, id: ObjectId, node: NodeId, index: u32) {
        let Some(object) = self.objects.get_mut(&id) else { return };
        object.note_have(now, node, index);
        let Some(link) = self.links.get_mut(&node) else { return };
        let (sent, sending) = (link.acknowledged(id, index), link.uploading > 0);
        if let Some(view) = object.views.get_mut(&node).filter(|_| sent) {
            view.refusals = 0;
        }
        if sending {
            self.cancel_upload((node, id, index));
        }
    }

    fn requested(&mut self, now: Instant, id: ObjectId, from: NodeId, indexes: &[u32]) {
        if !self.in_range(id, from, indexes) {
            return;
        }
        let Some(object) = self.objects.get_mut(&id) else { return };
        let (mut refused, mut full) = (Vec::new(), false);
        for &index in indexes {
            let serves = object.serves(index);
            let Some(view) = object.views.get_mut(&from) else { return };
            let under_way = self.uploads.contains(&(from, id, index));
            if under_way || view.requests.contains(&index) {
                continue;
            }
            full |= view.requests.len() >= REQUESTS_MAX;
            if full || !serves {
                refused.push(index);
            } else {
                view.requests.push_back(index);
                object.may_have_work = true;
                // A node that requests a chunk does not have it, whatever it said before.
                object.note_lack(from, index);
            }
        }
        if let Some(link) = self.links.get_mut(&from) {
            link.requested(now);
        }
        if !refused.is_empty() {
            self.send(from, SwarmMessage::Refuse { object: id, indexes: refused });
        }
        if full {
            self.misbehaved(from, Misbehavior::TooManyRequests);
        }
    }

    fn canceled(&mut self, id: ObjectId, from: NodeId, indexes: &[u32]) {
        let view = self.objects.get_mut(&id).and_then(|object| object.views.get_mut(&from));
        let Some(view) = view else { return };
        let canceled = indexes.iter().collect_set();
        view.requests.retain(|index| !canceled.contains(index));
        view.owed.retain(|index| !canceled.contains(index));
        for &index in indexes {
            if let Some(link) = self.links.get_mut(&from) {
                link.acknowledged(id, index);
            }
            if self.cancel_upload((from, id, index)) {
                self.push_failed(id, from, index);
            }
        }
    }

    fn refused(&mut self, id: ObjectId, from: NodeId, indexes: &[u32]) {
        for &index in indexes {
            let sent = self.links.get_mut(&from).is_some_and(|it| it.acknowledged(id, index));
            if sent {
                self.push_failed(id, from, index);
            } else if self.end_ask(id, index, from) {
                let Some(object) = self.objects.get_mut(&id) else { return };
                object.note_lack(from, index);
            }
        }
    }

    pub(super) fn push_failed(&mut self, id: ObjectId, to: NodeId, index: u32) {
        if let Some(object) = self.objects.get_mut(&id) {
            object.push_failed(to, index);
        }
    }

    /// Cancels an upload. Returns true if it was in progress.
    pub(super) fn cancel_upload(&mut self, key: UploadKey) -> bool {
        let (to, object, index) = key;
        let Some(parts) = self.uploads.end(&key) else { return false };
        self.free_slot(to, parts);
        let cancel = TransferCommand::CancelUpload { to, object, index };
        self.out.push_back(Output::Transfer(cancel));
        true
    }

    /// Removes the state of a neighbor for an object.
    pub(super) fn drop_view(&mut self, now: Instant, id: ObjectId, node: NodeId) {
        self.end_asks_of(id, node);
        for key in self.uploads.matching(|key| (key.0, key.1) == (node, id)) {
            self.cancel_upload(key);
        }
        self.take_news(id, node, None);
        if let Some(link) = self.links.get_mut(&node) {
            link.forget(id);
        }
        if let Some(object) = self.objects.get_mut(&id) {
            object.drop_view(now, node);
        }
    }
}
