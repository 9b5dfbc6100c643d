//! Chooses the next chunk to upload and its receiver: first-pass chunks of an origin, then
//! requested chunks, then promised ones.

use std::collections::BTreeMap;

use super::event::{Output, TransferCommand};
use super::machine::Swarm;
use super::neighbor::{SwarmNeighbor, SwarmNeighbors};
use super::object::{FAILED_PUSHES_MAX, NeighborView, ObjectState};
use super::seeding::FirstPass;
use super::uploads::{SLOT_PARTS, UPLOADS_MAX, Uploads, slot_parts};
use super::{ObjectId, ReleasePart};
use baton_base::failpoint::{self, Failpoint};
use baton_base::id::NodeId;
use baton_base::time::Instant;

impl Swarm {
    /// Starts uploads while there is a free slot and something to send.
    pub(super) fn start_uploads(&mut self, now: Instant) {
        self.take_back(now);
        self.reveal();
        while let Some((id, to, index)) = self.next_upload(now) {
            self.start_upload(now, id, to, index);
        }
    }

    /// Takes the last chunks of a first pass back from slow receivers, so that they go to others.
    fn take_back(&mut self, now: Instant) {
        let mut taken = Vec::new();
        for (&id, object) in &mut self.objects {
            let Some(seeding) = &mut object.seeding else { continue };
            while let Some((index, from)) = seeding.take_back(now) {
                taken.push((from, id, index));
            }
        }
        for key in taken {
            self.cancel_upload(key);
            if let Some(link) = self.links.get_mut(&key.0) {
                link.acknowledge(key.1, key.2);
            }
        }
    }

    fn next_upload(&mut self, now: Instant) -> Option<(ObjectId, NodeId, u32)> {
        if !self.uploads.has_slot(now) || !self.upload_throttle.is_open(now) {
            return None;
        }
        let large = self.is_large_mesh();
        for &id in &self.order {
            let Some(object) = self.objects.get_mut(&id) else { continue };
            if !object.has_work() {
                continue;
            }
            let limit = receiver_parts_limit(object);
            let (links, uploads) = (&self.links, &self.uploads);
            let first = next_first_pass_upload(now, id, object, links, uploads, limit);
            let next =
                first.or_else(|| next_queued_upload(now, id, object, links, uploads, limit, large));
            if let Some((to, index)) = next {
                return Some((id, to, index));
            }
        }
        None
    }

    fn start_upload(&mut self, now: Instant, id: ObjectId, to: NodeId, index: u32) {
        let Some(link) = self.links.get_mut(&to) else { return };
        let Some(object) = self.objects.get(&id) else { return };
        let len = object.chunk_len(index).unwrap_or(0);
        link.record_sent(now, id, index, len);
        self.uploads_started += 1;
        link.last_upload = self.uploads_started;
        link.upload_parts += slot_parts(len);
        self.uploads.start(now, (to, id, index), slot_parts(len));
        let upload = TransferCommand::Upload { to, object: id, index };
        self.outputs.push_back(Output::Transfer(upload));
        self.charge_upload(now, id, to, len.into());
    }

    /// Counts an upload against the bandwidth limits. All nodes in this zone that know the object
    /// share the link to another zone evenly.
    fn charge_upload(&mut self, now: Instant, id: ObjectId, to: NodeId, bytes: u64) {
        self.upload_throttle.charge(now, bytes, self.bandwidth.upload);
        let limit = self.bandwidth.between_zones;
        let link = self.links.get(&to).filter(|link| link.is_remote_zone && limit.is_some());
        let Some((zone, mut throttle)) = link.map(|it| (it.zone.clone(), it.throttle)) else {
            return;
        };
        let views = self.objects.get(&id).into_iter().flat_map(|object| &object.views);
        let sharing = 1 + views.filter(|(node, _)| !self.is_in_remote_zone(**node)).count() as u64;
        throttle.charge(now, bytes * sharing, limit);
        self.links.values_mut().filter(|it| it.zone == zone).for_each(|it| it.throttle = throttle);
    }

    pub(super) fn on_uploaded(&mut self, now: Instant, to: NodeId, id: ObjectId, index: u32) {
        let Some(object) = self.objects.get_mut(&id) else { return };
        object.progress.bytes_sent += u64::from(object.chunk_len(index).unwrap_or(0));
        if let Some(parts) = self.uploads.finish(now, &(to, id, index)) {
            self.free_slot(to, parts);
        }
    }

    pub(super) fn on_upload_failed(&mut self, to: NodeId, id: ObjectId, index: u32) {
        let Some(parts) = self.uploads.end(&(to, id, index)) else { return };
        self.free_slot(to, parts);
        if let Some(link) = self.links.get_mut(&to) {
            link.acknowledge(id, index);
        }
        self.record_push_failure(id, to, index);
    }

    pub(super) fn free_slot(&mut self, to: NodeId, parts: u32) {
        if let Some(link) = self.links.get_mut(&to) {
            link.upload_parts = link.upload_parts.saturating_sub(parts);
        }
    }

    /// Reveals the chunks of each origin whose first pass is over, so that neighbors can request
    /// them.
    fn reveal(&mut self) {
        let mut interests = Vec::new();
        for (&id, object) in &mut self.objects {
            if !object.revealed && object.seeding.as_ref().is_some_and(|it| it.is_done()) {
                object.revealed = true;
                // Only releases are reported here. A portion has no manifest.
                if id.part == ReleasePart::Content
                    && self.order.contains(&ObjectId { part: ReleasePart::Manifest, ..id })
                {
                    tracing::info!(release = id.release.short(), "every chunk was sent once");
                    failpoint::reach(Failpoint::SeededOnce);
                }
                let interest = object.interest(id, false);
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

/// Returns the next chunk of the first pass and its receiver: among the nodes that are missing the
/// chunk, the one with the least debt. A slow receiver gets only chunks that no other receiver is
/// missing.
fn next_first_pass_upload(
    now: Instant,
    id: ObjectId,
    object: &mut ObjectState,
    links: &SwarmNeighbors,
    uploads: &Uploads,
    limit: u32,
) -> Option<(NodeId, u32)> {
    let seeding = object.seeding.as_mut().filter(|seeding| !seeding.all_sent())?;
    let (views, chunks) = (&object.views, &object.chunks);
    if views.is_empty() {
        return None;
    }
    let accepts_pushes = |(node, view): &(&NodeId, &NeighborView)| {
        let has_credit = links.get(node).is_some_and(SwarmNeighbor::accepts_pushes);
        has_credit && view.failed_pushes < FAILED_PUSHES_MAX && !view.have.is_full()
    };
    let receivers: Vec<_> = views.iter().filter(accepts_pushes).collect();
    // No receiver is missing these chunks, because the receivers got them from each other.
    seeding.skip_while(|index| receivers.iter().all(|(_, view)| view.have.contains(index)));
    for rank in rank_receivers(now, receivers, seeding, links) {
        let free = |node: &NodeId| {
            links.get(node).filter(|it| it.is_free(now, limit) && it.has_credit_for(1))
        };
        let free = rank.iter().filter_map(|(node, view)| Some((**node, *view, free(node)?)));
        let free: Vec<_> = free.collect();
        let wants = |(node, view, _): &(NodeId, &NeighborView, &SwarmNeighbor), index| {
            !view.have.contains(index) && !uploads.contains(&(*node, id, index))
        };
        let wanted = |index| free.iter().any(|it| wants(it, index));
        let next = if free.is_empty() { None } else { seeding.find(wanted) };
        if let Some(index) = next {
            let len = chunks.get(index as usize).map_or(0, |chunk| chunk.len);
            // The receiver forwards the chunk to all others. A receiver with much debt would keep
            // them waiting.
            let able = free.iter().filter(|it| wants(it, index) && it.2.has_credit_for(len));
            let least =
                able.map(|(node, _, link)| (seeding.debt(*node), link.last_upload, *node)).min();
            let (_, _, to) = least?;
            let missing = views.values().filter(|view| !view.have.contains(index)).count();
            let others = u32::try_from(missing).unwrap_or(u32::MAX).saturating_sub(1);
            seeding.assign(now, index, to, others);
            return Some((to, index));
        }
        let is_missing = |index| rank.iter().any(|(_, view)| !view.have.contains(index));
        if seeding.find(is_missing).is_some() {
            return None; // wait for a busy receiver before using a slow one
        }
    }
    None
}

/// Sorts the receivers of a first pass into three ranks, the best first. Slow receivers come last.
///
/// A receiver in the best rank reaches at least as many zones as the median receiver. A chunk that
/// goes to another zone first has to come back. So receivers in other zones drop to the second rank
/// if more than 4/3 copies per chunk would otherwise cross one link.
fn rank_receivers<'a>(
    now: Instant,
    receivers: Vec<(&'a NodeId, &'a NeighborView)>,
    seeding: &FirstPass,
    links: &SwarmNeighbors,
) -> [Vec<(&'a NodeId, &'a NeighborView)>; 3] {
    let slow_threshold = seeding.slow_threshold(now);
    let lag_threshold = seeding.lag_threshold(receivers.iter().map(|(_, view)| view.have.count()));
    let (slow, fast): (Vec<_>, Vec<_>) = receivers.into_iter().partition(|(node, view)| {
        view.have.count() < lag_threshold || seeding.is_slow(now, **node, slow_threshold)
    });
    // The median, because a single neighbor may lie.
    let reach = |node: &NodeId| links.get(node).map_or(0, |link| link.reachable_zones);
    let mut reaches: Vec<_> = fast.iter().map(|(node, _)| reach(node)).collect();
    reaches.sort_unstable();
    let usual = reaches.get(reaches.len() / 2).copied().unwrap_or_default();
    let (fast, mut narrow): (Vec<_>, Vec<_>) =
        fast.into_iter().partition(|(node, _)| reach(node) >= usual);
    let other_zone =
        |node: &NodeId| links.get(node).filter(|it| it.is_remote_zone).map(|it| &it.zone);
    let (mut local, mut remote): (Vec<_>, Vec<_>) =
        fast.into_iter().partition(|(node, _)| other_zone(node).is_none());
    let mut sizes = BTreeMap::<_, usize>::new();
    remote.iter().for_each(|(node, _)| *sizes.entry(other_zone(node)).or_default() += 1);
    let crossings = local.len() + 2 * sizes.into_values().max().unwrap_or_default();
    if 3 * crossings <= 4 * (local.len() + remote.len()) {
        local.append(&mut remote);
    }
    remote.append(&mut narrow);
    [local, remote, slow]
}

/// Returns the next requested or promised chunk, and its receiver. Receivers are ordered by:
///
/// - fewest uploads in progress
/// - other zones first, because a whole zone waits for such a receiver
/// - in a `large` mesh, fewest chunks
/// - least recently served
///
/// Without the third criterion, a receiver with busy neighbors would finish long after the others:
/// in `netsim scale` with 200 and 300 nodes, a release then takes a tenth longer to reach all
/// nodes.
fn next_queued_upload(
    now: Instant,
    id: ObjectId,
    object: &mut ObjectState,
    links: &SwarmNeighbors,
    uploads: &Uploads,
    limit: u32,
    large: bool,
) -> Option<(NodeId, u32)> {
    let waiting = object.views.iter().filter(|(_, view)| view.has_work());
    let free = waiting.filter_map(|(&node, view)| {
        let link = links.get(&node).filter(|link| link.is_free(now, limit))?;
        let has = if large { view.have.count() } else { 0 };
        Some((link.upload_parts, !link.is_remote_zone, has, link.last_upload, node))
    });
    let mut free: Vec<(u32, bool, u32, u64, NodeId)> = free.collect();
    free.sort_unstable();
    for (.., node) in free {
        let (Some(link), Some(view)) = (links.get(&node), object.views.get_mut(&node)) else {
            continue;
        };
        let in_flight = |index: u32| uploads.contains(&(node, id, index));
        let len_of = |index: u32| object.chunks.get(index as usize).map_or(0, |chunk| chunk.len);
        if let Some(index) = next_chunk_for(view, link, in_flight, len_of) {
            return Some((node, index));
        }
    }
    None
}

/// Returns the next chunk for one receiver: requested chunks first, then owed ones. Drops chunks
/// that the receiver got from elsewhere.
fn next_chunk_for(
    view: &mut NeighborView,
    link: &SwarmNeighbor,
    in_flight: impl Fn(u32) -> bool,
    len_of: impl Fn(u32) -> u32,
) -> Option<u32> {
    while let Some(index) = view.requests.pop_front() {
        // The receiver may have got the chunk from another node while its request waited here.
        if !view.have.contains(index) && !in_flight(index) {
            return Some(index);
        }
    }
    while let Some(&index) = view.owed.front() {
        let needed = !view.have.contains(index) && !in_flight(index);
        // Later chunks wait too, because the oldest promise is the first to time out at the
        // receiver.
        if needed
            && (!link.has_credit_for(len_of(index)) || view.failed_pushes >= FAILED_PUSHES_MAX)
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
