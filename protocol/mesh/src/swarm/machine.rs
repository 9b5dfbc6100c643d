//! State machine of the swarm: passes inputs to its parts and schedules the next wake-up.

use core::cmp::Reverse;
use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::announce::{AnnounceTiming, Announcements};
use super::bandwidth::{Bandwidth, Throttle};
use super::event::{Input, Misbehavior, Output, TransferEvent, TransferProgress, WantedObject};
use super::flow_control::FlowControl;
use super::neighbor::{SwarmNeighbor, SwarmNeighbors};
use super::object::ObjectState;
use super::peer_penalty::PeerPenalties;
use super::uploads::Uploads;
use super::{CHUNKS_MAX, OBJECTS_MAX, ObjectId, SwarmMessage};
use crate::membership::FULL_MESH_MAX;
use baton_base::assertion;
use baton_base::backoff::Backoff;
use baton_base::id::{NodeId, ReleaseId, ZoneName};
use baton_base::machine::Machine;
use baton_base::rng::Rng;
use baton_base::time::{Instant, earliest};

/// Interval at which rates, credits and suspensions are checked while transfers are in progress.
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_millis(500);
/// Time without new chunks after which a node asks its neighbors again what they have. This
/// recovers from any lost message.
const REFRESH_BACKOFF: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(60));
/// Maximum number of neighbors: twice those of a full mesh. The membership keeps fewer.
const LINKS_MAX: usize = 128;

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
    pub(super) links: SwarmNeighbors,
    pub(super) objects: BTreeMap<ObjectId, ObjectState>,
    /// Objects by priority, highest first.
    pub(super) order: Vec<ObjectId>,
    /// Releases that take priority over all others.
    pub(super) urgent: BTreeSet<ReleaseId>,
    pub(super) bandwidth: Bandwidth,
    pub(super) upload_throttle: Throttle,
    pub(super) download_throttle: Throttle,
    pub(super) flow_control: FlowControl,
    pub(super) uploads: Uploads,
    pub(super) peer_penalty: PeerPenalties,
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
            links: BTreeMap::new(),
            objects: BTreeMap::new(),
            order: Vec::new(),
            urgent: BTreeSet::new(),
            bandwidth: config.bandwidth,
            upload_throttle: Throttle::default(),
            download_throttle: Throttle::default(),
            flow_control: FlowControl::new(),
            uploads: Uploads::new(),
            peer_penalty: PeerPenalties::default(),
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

    /// Returns whether an object was seeded here, and some of its chunks have not reached a first
    /// receiver.
    pub fn is_in_first_pass(&self, object: ObjectId) -> bool {
        self.objects.get(&object).is_some_and(|it| it.seeding.is_some() && !it.revealed)
    }

    /// Returns the objects that this node wants or serves, highest priority first.
    pub fn objects(&self) -> &[ObjectId] {
        &self.order
    }

    /// Returns the nodes with which this one exchanges chunks.
    pub fn neighbors(&self) -> impl Iterator<Item = NodeId> {
        self.links.keys().copied()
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

    fn add_object(&mut self, now: Instant, want: WantedObject) {
        let id = want.object;
        let fits = u32::try_from(want.chunks.len()).is_ok_and(|len| len == want.have.len());
        let known = self.objects.contains_key(&id);
        if known || !fits || want.have.len() > CHUNKS_MAX || self.objects.len() >= OBJECTS_MAX {
            tracing::debug!(object = %id, known, "not taken into the swarm");
            return;
        }
        let object = ObjectState::new(now, want, REFRESH_BACKOFF, &mut self.rng);
        let interest = object.interest(id, true);
        if !object.is_incomplete() {
            self.outputs.push_back(Output::Complete { object: id });
        }
        self.objects.insert(id, object);
        self.order.push(id);
        self.sort_objects();
        for to in self.links.keys().copied().collect::<Vec<_>>() {
            self.send(to, interest.clone());
        }
    }

    fn sort_objects(&mut self) {
        let priority = |id: &ObjectId| self.objects.get(id).map(|object| object.priority);
        self.order.sort_by_key(|id| Reverse((self.urgent.contains(&id.release), priority(id))));
    }

    /// Returns whether chunks of an urgent release are requested. All other releases then wait.
    pub(super) fn is_fetching_urgently(&self) -> bool {
        let urgent = self.order.iter().take_while(|id| self.urgent.contains(&id.release));
        urgent.filter_map(|id| self.objects.get(id)).any(|object| object.requests.len() > 0)
    }

    fn remove_object(&mut self, now: Instant, id: ObjectId) {
        let Some(object) = self.objects.get(&id) else { return };
        for node in object.views.keys().copied().collect::<Vec<_>>() {
            self.drop_view(now, id, node);
            self.send(node, SwarmMessage::Leave { object: id });
        }
        self.objects.remove(&id);
        self.order.retain(|other| *other != id);
    }

    fn on_peer_up(&mut self, now: Instant, node: NodeId, zone: ZoneName) {
        if let Some(link) = self.links.get_mut(&node) {
            link.set_zone(zone, &self.zone);
            return;
        }
        if self.links.len() >= LINKS_MAX {
            tracing::warn!(%node, "more neighbors than there are to be: no chunks go there");
            return;
        }
        self.links.insert(node, SwarmNeighbor::new(now, zone, &self.zone));
        if self.bandwidth.download.is_some() {
            self.send_credits();
        }
        let interests = self.objects.iter().map(|(&id, object)| object.interest(id, true));
        for message in interests.collect::<Vec<_>>() {
            self.send(node, message);
        }
    }

    fn on_peer_down(&mut self, now: Instant, node: NodeId) {
        if !self.links.contains_key(&node) {
            return;
        }
        for id in self.order.clone() {
            self.drop_view(now, id, node);
        }
        self.links.remove(&node);
    }

    fn on_transfer_event(&mut self, now: Instant, event: TransferEvent) {
        match event {
            TransferEvent::Verified { object, index, from } => {
                self.on_chunk_verified(now, object, index, from);
            }
            TransferEvent::Corrupt { object, index, from } => {
                self.on_chunk_corrupt(now, object, index, from);
            }
            TransferEvent::Uploaded { to, object, index } => {
                self.on_uploaded(now, to, object, index)
            }
            TransferEvent::UploadFailed { to, object, index } => {
                self.on_upload_failed(to, object, index);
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
            self.resume_links(now);
            self.refresh(now);
            for id in self.order.clone() {
                self.update_import(now, id);
            }
        }
        self.end_penalties(now);
        for id in self.order.clone() {
            self.end_hold_offs(now, id);
            let begins_at = self.objects.get(&id).and_then(|object| object.import.starts_at());
            if begins_at.is_some_and(|at| at <= now) {
                self.update_import(now, id);
            }
        }
        self.handle_late(now);
        self.flush_due(now);
    }

    fn send_credits(&mut self) {
        let requests_only = self.bandwidth.download.is_some() || self.is_fetching_urgently();
        let credit = if requests_only { 0 } else { self.flow_control.credit(self.links.len()) };
        let mut recipients = Vec::new();
        for (&node, link) in &mut self.links {
            // Small changes are not worth a message.
            let changed = credit.abs_diff(link.granted_credit) > link.granted_credit / 2;
            if changed {
                link.granted_credit = credit;
                recipients.push(node);
            }
        }
        for node in recipients {
            self.send(node, SwarmMessage::Credit { bytes: credit });
        }
    }

    fn expire_unacked(&mut self, now: Instant) {
        for (&node, link) in &mut self.links {
            for (id, index) in link.expire(now) {
                if let Some(object) = self.objects.get_mut(&id) {
                    object.record_push_failure(node, index);
                }
            }
        }
    }

    fn resume_links(&mut self, now: Instant) {
        let resumed =
            self.links.iter_mut().filter_map(|(&node, link)| link.resume(now).then_some(node));
        for node in resumed.collect::<Vec<_>>() {
            for id in self.order.clone() {
                self.update_counted(id, node);
            }
        }
    }

    fn refresh(&mut self, now: Instant) {
        let mut interests = Vec::new();
        for (&id, object) in &mut self.objects {
            if !object.is_incomplete() || now < object.refresh_at {
                continue;
            }
            object.refresh.fail();
            object.refresh_at = now.after(object.refresh.delay());
            interests.push(object.interest(id, true));
        }
        let nodes: Vec<NodeId> = self.links.keys().copied().collect();
        for (message, &to) in
            interests.iter().flat_map(|interest| nodes.iter().map(move |to| (interest, to)))
        {
            self.send(to, message.clone());
        }
    }

    /// Returns the time at which the next task is due.
    fn next_wake(&self, now: Instant) -> Option<Instant> {
        let mut wake = earliest(self.announcements.next_due(), self.peer_penalty.next_end());
        let mut busy = !self.uploads.is_empty();
        for object in self.objects.values().filter(|object| object.is_incomplete()) {
            wake = earliest(wake, object.requests.first_deadline());
            wake = earliest(wake, object.promise_deadline());
            wake = earliest(wake, object.origin_hold_off.next_end());
            wake = earliest(wake, object.import.starts_at());
            busy |= !object.views.is_empty();
        }
        for seeding in self.objects.values().filter_map(|object| object.seeding.as_ref()) {
            wake = earliest(wake, seeding.overdue_at(now).map(|(at, _)| at));
        }
        let throttles = self.links.values().map(|link| &link.throttle);
        let throttles = throttles.chain([&self.upload_throttle, &self.download_throttle]);
        let wake = throttles.map(|it| it.blocked_until(now)).fold(wake, earliest);
        let is_paused =
            |link: &SwarmNeighbor| link.granted_credit == 0 && self.bandwidth.download.is_none();
        let needs_housekeeping =
            |link: &SwarmNeighbor| link.has_unacked() || link.is_suspended() || is_paused(link);
        let busy = busy || self.links.values().any(needs_housekeeping);
        earliest(wake, busy.then_some(self.housekeeping_at))
    }
}

impl Machine for Swarm {
    type Input = Input;
    type Output = Output;

    fn handle(&mut self, now: Instant, input: Input) {
        match input {
            Input::Want(want) => self.add_object(now, want),
            Input::Forget { object } => self.remove_object(now, object),
            Input::Urgent(releases) => {
                self.urgent = releases;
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
        self.pull(now);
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
        let uploading: u32 = self.links.values().map(|link| link.upload_parts).sum();
        assertion::invariant(uploading == self.uploads.parts(), || {
            format!(
                "{uploading} parts of slots are counted, and {} are taken",
                self.uploads.parts()
            )
        });
        let asked: u32 = self.links.values().map(|link| link.pending_requests).sum();
        let pending: usize = self.objects.values().map(|object| object.requests.len()).sum();
        assertion::invariant(asked as usize == pending, || {
            format!("{asked} requests are counted, and {pending} are pending")
        });
        assertion::invariant(self.order.len() == self.objects.len(), || {
            "an object has no place in the order".to_owned()
        });
    }
}
