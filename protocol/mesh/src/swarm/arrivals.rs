//! Handles chunks that arrived.

use super::announce::Tell;
use super::event::{Misbehavior, Output};
use super::machine::Swarm;
use super::{ObjectId, SwarmMessage};
use baton_base::id::NodeId;
use baton_base::time::Instant;

impl Swarm {
    pub(super) fn verified(&mut self, now: Instant, id: ObjectId, index: u32, from: NodeId) {
        let Some(object) = self.objects.get_mut(&id) else { return };
        let Some(len) = object.len_of(index) else { return };
        let new = object.have.insert(index);
        self.flow_control.arrived(len);
        if let Some(link) = self.links.get_mut(&from) {
            link.alive();
        }
        if !new {
            object.progress.bytes_duplicate += u64::from(len);
            // The sender waits for its receipt all the same.
            self.tell(now, id, from, index, Tell::Now);
            return;
        }
        object.count_received(from, len);
        object.refresh_at = now.after(object.refresh.pause());
        let promise = object.rarest.got(index).filter(|promise| promise.by == from);
        if let Some(promise) = promise {
            object.pushed(now.since(promise.at));
        }
        let complete = !object.incomplete();
        let asked = self.end_asks(now, id, index, from);
        self.announce(now, id, index, from, asked);
        if complete {
            self.out.push_back(Output::Complete { object: id });
        }
    }

    /// Ends all requests for a chunk that arrived. Returns true if `from` had been asked.
    fn end_asks(&mut self, now: Instant, id: ObjectId, index: u32, from: NodeId) -> bool {
        let Some(object) = self.objects.get_mut(&id) else { return false };
        let len = object.len_of(index).unwrap_or(0);
        let asks = object.asks.end_chunk(index);
        let scale = object.scale(len);
        for ask in &asks {
            self.flow_control.ended(len);
            let Some(link) = self.links.get_mut(&ask.to) else { continue };
            link.asked = link.asked.saturating_sub(1);
            if ask.to == from {
                link.delivered(now.since(ask.at).div_f64(scale));
            } else {
                self.send(ask.to, SwarmMessage::Cancel { object: id, indexes: vec![index] });
            }
        }
        asks.iter().any(|ask| ask.to == from)
    }

    /// Announces a new chunk to the neighbors. If this node is its first receiver, it takes on the duty to pass it on.
    fn announce(&mut self, now: Instant, id: ObjectId, index: u32, from: NodeId, asked: bool) {
        let owed = if asked { Vec::new() } else { self.owed_to(id, index, from) };
        let is_foreign = self.is_foreign(from);
        let Some(object) = self.objects.get_mut(&id) else { return };
        object.import.arrived(asked);
        let is_origin = object.views.get(&from).is_some_and(|view| view.origin);
        if is_origin && !asked {
            object.got_first.insert(index);
        }
        // A sender waits for the receipt only if it has more to send.
        let is_awaited = asked || is_origin || is_foreign || object.rarest.has_promise_of(from);
        let hot = |node: &NodeId| self.links.get(node).is_some_and(|link| link.is_hot(now));
        let is_local = |node: &NodeId| self.links.get(node).is_some_and(|link| !link.foreign);
        let mut full = Vec::new();
        for (&node, view) in &mut object.views {
            let lacks = !view.have.contains(index);
            let how = match () {
                () if lacks && owed.contains(&node) => Tell::Owed,
                () if node == from && is_awaited => Tell::Now,
                // Nobody else in this zone has the chunk yet.
                () if lacks && (is_foreign || is_origin) && is_local(&node) => Tell::Now,
                () if lacks && hot(&node) => Tell::Soon,
                () => Tell::Later,
            };
            view.news.has_receipt |= node == from;
            if how == Tell::Owed {
                view.owed.push_back(index);
                object.may_have_work = true;
            }
            if self.announcements.note(now, (id, node), &mut view.news, index, how) {
                full.push(node);
            }
        }
        for node in full {
            self.flush(now, id, node);
        }
    }

    /// Handles a corrupt chunk: its sender is not asked for this object for a while.
    pub(super) fn corrupt(&mut self, now: Instant, id: ObjectId, index: u32, from: NodeId) {
        self.misbehaved(from, Misbehavior::Corrupt);
        self.send(from, SwarmMessage::Refuse { object: id, indexes: vec![index] });
        self.peer_penalty.begin(now, id, from);
        self.withdraw(id, from);
    }
}
