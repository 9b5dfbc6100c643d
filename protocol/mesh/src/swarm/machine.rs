//! State machine of the swarm: passes inputs to its parts and schedules the next wake-up.
//!
//! An object is an ordered list of chunks. An interest is the message that lists a node's chunks of
//! an object. A credit is the number of bytes that a neighbor may send without a request.

use core::cmp::Reverse;
use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::announce::{AnnounceTiming, Announcements};
use super::bandwidth::{Bandwidth, Throttle};
use super::event::{Input, Misbehavior, Output, TransferEvent, TransferProgress, WantedObject};
use super::flow_control::FlowControl;
use super::link_speed::LinkSpeed;
use super::neighbor::{SwarmNeighbor, SwarmNeighbors};
use super::object::ObjectState;
use super::peer_penalty::PeerPenalties;
use super::uploads::Uploads;
use super::{CHUNKS_MAX, ObjectId, SwarmMessage};
use crate::membership::FULL_MESH_MAX;
use baton_base::assertion;
use baton_base::backoff::Backoff;
use baton_base::id::{NodeId, ReleaseId, ZoneName};
use baton_base::machine::Machine;
use baton_base::rng::Rng;
use baton_base::time::{Instant, earliest};

/// Interval at which rates, credits and suspensions are checked while transfers are in progress.
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_millis(500);
/// Time without new blocks after which a node asks its neighbors again what they have. This
/// recovers from any lost message.
const REFRESH_BACKOFF: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(60));
/// Maximum number of neighbors: twice those of a full mesh. The membership keeps fewer.
const NEIGHBORS_MAX: usize = 128;

#[derive(Clone, Debug)]
pub struct SwarmConfig {
    /// Zone of the node.
    pub zone: ZoneName,
    /// Seed of the random choices.
    pub seed: u64,
    pub announce_timing: AnnounceTiming,
    pub bandwidth: Bandwidth,
}

/// The swarm of one node; see the [module](super).
#[derive(Debug)]
pub struct Swarm {
    pub(super) zone: ZoneName,
    pub(super) rng: Rng,
    pub(super) mesh_size: usize,
    pub(super) link_speed: LinkSpeed,
    pub(super) neighbors: SwarmNeighbors,
    pub(super) objects: BTreeMap<ObjectId, ObjectState>,
    /// Objects by priority, highest first.
    pub(super) objects_by_priority: Vec<ObjectId>,
    /// Releases that take priority over all others.
    pub(super) urgent_releases: BTreeSet<ReleaseId>,
    pub(super) bandwidth: Bandwidth,
    pub(super) upload_throttle: Throttle,
    pub(super) download_throttle: Throttle,
    pub(super) flow_control: FlowControl,
    pub(super) uploads: Uploads,
    pub(super) peer_penalties: PeerPenalties,
    pub(super) uploads_started: u64,
    pub(super) announcements: Announcements,
    pub(super) outputs: VecDeque<Output>,
    housekeeping_at: Instant,
    wake_at: Option<Instant>,
}

impl Swarm {
    /// Creates a swarm without neighbors and objects.
    pub fn new(config: SwarmConfig) -> Self {
        Self {
            zone: config.zone,
            rng: Rng::new(config.seed),
            mesh_size: 0,
            link_speed: LinkSpeed::new(),
            neighbors: BTreeMap::new(),
            objects: BTreeMap::new(),
            objects_by_priority: Vec::new(),
            urgent_releases: BTreeSet::new(),
            bandwidth: config.bandwidth,
            upload_throttle: Throttle::default(),
            download_throttle: Throttle::default(),
            flow_control: FlowControl::new(),
            uploads: Uploads::new(),
            peer_penalties: PeerPenalties::default(),
            uploads_started: 0,
            announcements: Announcements::new(config.announce_timing),
            outputs: VecDeque::new(),
            housekeeping_at: Instant::ZERO,
            wake_at: None,
        }
    }

    /// Returns the progress of an object, or `None` if this node does not know it.
    pub fn progress(&self, object: ObjectId) -> Option<&TransferProgress> {
        self.objects.get(&object).map(|object| &object.progress)
    }

    /// Returns what one copy of an object has taken on the wire: the bytes that this node has sent
    /// as its origin, or else received.
    pub fn wire_bytes(&self, object: ObjectId) -> Option<u64> {
        let ObjectState { progress, is_origin, .. } = self.objects.get(&object)?;
        let received = progress.bytes_received.values().sum::<u64>() + progress.bytes_duplicate;
        Some(if *is_origin {
            progress.bytes_sent.saturating_sub(progress.bytes_saved_sending)
        } else {
            received.saturating_sub(progress.bytes_saved_receiving)
        })
    }

    /// Returns whether an object was seeded here, and some of its blocks have not reached a first
    /// receiver.
    pub fn is_in_first_pass(&self, object: ObjectId) -> bool {
        self.objects.get(&object).is_some_and(|it| it.first_pass.is_some() && !it.revealed)
    }

    /// Returns the objects that this node wants or serves, highest priority first.
    pub fn objects(&self) -> &[ObjectId] {
        &self.objects_by_priority
    }

    /// Returns the nodes with which this one exchanges blocks.
    pub fn neighbors(&self) -> impl Iterator<Item = NodeId> {
        self.neighbors.keys().copied()
    }

    /// Returns whether the mesh is so large that nodes have only some neighbors.
    pub fn is_large_mesh(&self) -> bool {
        self.mesh_size > FULL_MESH_MAX
    }

    pub(super) fn send(&mut self, to: NodeId, message: SwarmMessage) {
        self.outputs.push_back(Output::Send { to, message });
    }

    pub(super) fn report_misbehavior(&mut self, node: NodeId, reason: Misbehavior) {
        self.outputs.push_back(Output::Misbehaved { node, reason });
    }

    fn add_object(&mut self, now: Instant, wanted_object: WantedObject) {
        let object_id = wanted_object.object;
        let bitmap_matches_chunks = u32::try_from(wanted_object.chunks.len())
            .is_ok_and(|len| len == wanted_object.have.len());
        let known = self.objects.contains_key(&object_id);
        if known || !bitmap_matches_chunks || wanted_object.have.len() > CHUNKS_MAX {
            tracing::debug!(object = %object_id, known, "not taken into the swarm");
            return;
        }
        if wanted_object.have.is_full() {
            self.outputs.push_back(Output::Complete { object: object_id });
        }
        self.start_object(now, wanted_object);
    }

    fn start_object(&mut self, now: Instant, wanted_object: WantedObject) {
        let object_id = wanted_object.object;
        let object = ObjectState::new(now, wanted_object, REFRESH_BACKOFF, &mut self.rng);
        let interest = object.interest(object_id, true);
        self.objects.insert(object_id, object);
        self.objects_by_priority.push(object_id);
        self.sort_objects();
        for to in self.neighbors.keys().copied().collect::<Vec<_>>() {
            self.send(to, interest.clone());
        }
    }

    fn sort_objects(&mut self) {
        let priority =
            |object_id: &ObjectId| self.objects.get(object_id).map(|object| object.priority);
        self.objects_by_priority.sort_by_key(|object_id| {
            Reverse((self.urgent_releases.contains(&object_id.release), priority(object_id)))
        });
    }

    /// Returns whether blocks of an urgent release are requested. All other releases then wait.
    pub(super) fn is_fetching_urgently(&self) -> bool {
        let urgent = self
            .objects_by_priority
            .iter()
            .take_while(|object_id| self.urgent_releases.contains(&object_id.release));
        urgent
            .filter_map(|object_id| self.objects.get(object_id))
            .any(|object| object.requests.len() > 0)
    }

    fn remove_object(&mut self, now: Instant, object_id: ObjectId) {
        let Some(object) = self.objects.get(&object_id) else { return };
        for node in object.views.keys().copied().collect::<Vec<_>>() {
            self.drop_view(now, object_id, node);
            self.send(node, SwarmMessage::Leave { object: object_id });
        }
        self.objects.remove(&object_id);
        self.objects_by_priority.retain(|other| *other != object_id);
    }

    fn on_peer_up(&mut self, now: Instant, node: NodeId, zone: ZoneName) {
        if let Some(neighbor) = self.neighbors.get_mut(&node) {
            neighbor.set_zone(zone, &self.zone);
            return;
        }
        if self.neighbors.len() >= NEIGHBORS_MAX {
            tracing::warn!(%node, "more neighbors than there are to be: no blocks go there");
            return;
        }
        self.neighbors.insert(node, SwarmNeighbor::new(now, zone, &self.zone));
        if self.bandwidth.download.is_some() {
            self.send_credits();
        }
        let interests =
            self.objects.iter().map(|(&object_id, object)| object.interest(object_id, true));
        for message in interests.collect::<Vec<_>>() {
            self.send(node, message);
        }
    }

    fn on_peer_down(&mut self, now: Instant, node: NodeId) {
        if !self.neighbors.contains_key(&node) {
            return;
        }
        for object_id in self.objects_by_priority.clone() {
            self.drop_view(now, object_id, node);
        }
        self.neighbors.remove(&node);
    }

    fn on_transfer_event(&mut self, now: Instant, event: TransferEvent) {
        match event {
            TransferEvent::Verified { object, chunks, wire_bytes, from, patch_base } => {
                if let Some(state) = self.objects.get_mut(&object) {
                    state.received_base = patch_base.or(state.received_base);
                }
                self.on_chunks_verified(now, object, chunks, wire_bytes, from);
            }
            TransferEvent::BaseUnusable { object, chunks, from } => {
                self.on_base_unusable(object, chunks, from)
            }
            TransferEvent::Corrupt { object, chunks, from } => {
                self.on_chunks_corrupt(now, object, chunks, from);
            }
            TransferEvent::Uploaded { to, object, chunks, wire_bytes } => {
                self.on_uploaded(now, to, object, chunks, wire_bytes)
            }
            TransferEvent::UploadFailed { to, object, chunks } => {
                self.on_upload_failed(to, object, chunks);
            }
        }
    }

    /// Runs the tasks that are due at `now`.
    fn run_timers(&mut self, now: Instant) {
        if now >= self.housekeeping_at {
            self.housekeeping_at = now.after(HOUSEKEEPING_INTERVAL);
            self.flow_control.measure(now);
            self.send_credits();
            self.expire_unacked(now);
            self.resume_suspended_neighbors(now);
            self.refresh_stalled_objects(now);
            for object_id in self.objects_by_priority.clone() {
                self.update_import(now, object_id);
            }
        }
        self.end_penalties(now);
        for object_id in self.objects_by_priority.clone() {
            self.end_hold_offs(now, object_id);
            let import_starts_at =
                self.objects.get(&object_id).and_then(|object| object.import.starts_at());
            if import_starts_at.is_some_and(|at| at <= now) {
                self.update_import(now, object_id);
            }
        }
        self.handle_late(now);
        self.flush_due(now);
    }

    fn send_credits(&mut self) {
        let requests_only = self.bandwidth.download.is_some() || self.is_fetching_urgently();
        let credit = if requests_only { 0 } else { self.flow_control.credit(self.neighbors.len()) };
        let mut recipients = Vec::new();
        for (&node, neighbor) in &mut self.neighbors {
            // Small changes are not worth a message.
            let changed = credit.abs_diff(neighbor.granted_credit) > neighbor.granted_credit / 2;
            if changed {
                neighbor.granted_credit = credit;
                recipients.push(node);
            }
        }
        for node in recipients {
            self.send(node, SwarmMessage::Credit { bytes: credit });
        }
    }

    fn expire_unacked(&mut self, now: Instant) {
        for (&node, neighbor) in &mut self.neighbors {
            for (object_id, index) in neighbor.expire(now) {
                if let Some(object) = self.objects.get_mut(&object_id) {
                    object.record_push_failure(node, index);
                }
            }
        }
    }

    fn resume_suspended_neighbors(&mut self, now: Instant) {
        let resumed = self
            .neighbors
            .iter_mut()
            .filter_map(|(&node, neighbor)| neighbor.resume(now).then_some(node));
        for node in resumed.collect::<Vec<_>>() {
            for object_id in self.objects_by_priority.clone() {
                self.update_source_eligibility(object_id, node);
            }
        }
    }

    fn refresh_stalled_objects(&mut self, now: Instant) {
        let mut interests = Vec::new();
        for (&object_id, object) in &mut self.objects {
            if !object.is_incomplete() || now < object.refresh_at {
                continue;
            }
            object.refresh_backoff.fail();
            object.refresh_at = now.after(object.refresh_backoff.delay());
            interests.push(object.interest(object_id, true));
        }
        for object_id in interests.iter().filter_map(SwarmMessage::object) {
            self.request_scattered_blocks(now, object_id);
        }
        let nodes: Vec<NodeId> = self.neighbors.keys().copied().collect();
        for (message, &to) in
            interests.iter().flat_map(|interest| nodes.iter().map(move |to| (interest, to)))
        {
            self.send(to, message.clone());
        }
    }

    /// Returns the time at which the next task is due.
    fn next_wake(&self, now: Instant) -> Option<Instant> {
        let mut wake_at = earliest(self.announcements.next_due(), self.peer_penalties.next_end());
        let mut busy = !self.uploads.is_empty();
        for object in self.objects.values().filter(|object| object.is_incomplete()) {
            wake_at = earliest(wake_at, object.requests.first_deadline());
            wake_at = earliest(wake_at, object.promise_deadline());
            wake_at = earliest(wake_at, object.origin_hold_off.next_end());
            wake_at = earliest(wake_at, object.import.starts_at());
            busy |= !object.views.is_empty();
        }
        for seeding in self.objects.values().filter_map(|object| object.first_pass.as_ref()) {
            wake_at = earliest(wake_at, seeding.next_take_back(now).map(|(at, _)| at));
        }
        let throttles = self.neighbors.values().map(|neighbor| &neighbor.throttle);
        let throttles = throttles.chain([&self.upload_throttle, &self.download_throttle]);
        let wake_at = throttles.map(|it| it.blocked_until(now)).fold(wake_at, earliest);
        let is_paused = |neighbor: &SwarmNeighbor| {
            neighbor.granted_credit == 0 && self.bandwidth.download.is_none()
        };
        let needs_housekeeping = |neighbor: &SwarmNeighbor| {
            neighbor.has_unacked() || neighbor.is_suspended() || is_paused(neighbor)
        };
        let busy = busy || self.neighbors.values().any(needs_housekeeping);
        earliest(wake_at, busy.then_some(self.housekeeping_at))
    }
}

impl Machine for Swarm {
    type Input = Input;
    type Output = Output;

    fn handle(&mut self, now: Instant, input: Input) {
        match input {
            Input::Want(wanted_object) => self.add_object(now, wanted_object),
            Input::PatchBase { object, base } => {
                self.objects.entry(object).and_modify(|object| object.patch_bases.push(base));
            }
            Input::Forget { object } => self.remove_object(now, object),
            Input::Urgent(releases) => {
                self.urgent_releases = releases;
                self.sort_objects();
            }
            Input::MeshSize { nodes } => self.mesh_size = nodes,
            Input::PeerUp { node, zone } => self.on_peer_up(now, node, zone),
            Input::PeerDown { node } => self.on_peer_down(now, node),
            Input::Message { from, message } => self.on_message(now, from, message),
            Input::Transfer(event) => self.on_transfer_event(now, event),
            Input::Timeout => {}
        }
        if self.wake_at.is_some_and(|wake| now >= wake) {
            self.run_timers(now);
        }
        self.request_blocks(now);
        self.start_uploads(now);
        self.wake_at = self.next_wake(now);
    }

    fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    fn poll_timeout(&self) -> Option<Instant> {
        self.wake_at
    }

    fn check(&self) {
        let uploading: u32 = self.neighbors.values().map(|neighbor| neighbor.upload_parts).sum();
        assertion::invariant(uploading == self.uploads.occupied_parts(), || {
            format!(
                "{uploading} parts of slots are counted, and {} are taken",
                self.uploads.occupied_parts()
            )
        });
        let asked: u32 = self.neighbors.values().map(|neighbor| neighbor.pending_requests).sum();
        let pending: usize = self.objects.values().map(|object| object.requests.len()).sum();
        assertion::invariant(asked as usize == pending, || {
            format!("{asked} requests are counted, and {pending} are pending")
        });
        assertion::invariant(self.objects_by_priority.len() == self.objects.len(), || {
            "an object has no place in the order".to_owned()
        });
    }
}
