//! State machine of the swarm: passes inputs to its parts and schedules the next wake-up.

use core::cmp::Reverse;
use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::announce::{Announcements, Pace};
use super::bandwidth::{Bandwidth, Throttle};
use super::event::{Input, Misbehavior, Output, TransferEvent, TransferProgress, Want};
use super::flow_control::FlowControl;
use super::neighbor::{SwarmNeighbor, SwarmNeighbors};
use super::object::Object;
use super::peer_penalty::PeerPenalty;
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
const HOUSEKEEPING: Duration = Duration::from_millis(500);
/// Time without new chunks after which a node asks its neighbors again what they have. This recovers from any lost
/// message.
const REFRESH: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(60));
/// Maximum number of neighbors: twice those of a full mesh. The membership keeps fewer.
const LINKS_MAX: usize = 128;

/// Configuration of a swarm.
#[derive(Clone, Debug)]
pub struct SwarmConfig {
    /// Zone of the node.
    pub zone: ZoneName,
    /// Seed of the random choices.
    pub seed: u64,
    /// Timing of the announcements to neighbors.
    pub pace: Pace,
    /// Limits of the rates.
    pub bandwidth: Bandwidth,
}

/// The swarm of one node; see the [module](super).
#[derive(Debug)]
pub struct Swarm {
    pub(super) zone: ZoneName,
    pub(super) rng: Rng,
    pub(super) nodes: usize,
    pub(super) links: SwarmNeighbors,
    pub(super) objects: BTreeMap<ObjectId, Object>,
    /// Objects by priority, highest first.
    pub(super) order: Vec<ObjectId>,
    /// Releases that go before all others.
    pub(super) urgent: BTreeSet<ReleaseId>,
    pub(super) bandwidth: Bandwidth,
    pub(super) upload: Throttle,
    pub(super) download: Throttle,
    pub(super) flow_control: FlowControl,
    pub(super) uploads: Uploads,
    pub(super) peer_penalty: PeerPenalty,
    /// Number of uploads started so far.
    pub(super) served: u64,
    pub(super) announcements: Announcements,
    pub(super) out: VecDeque<Output>,
    housekeeping_at: Instant,
    wake: Option<Instant>,
}

impl Swarm {
    /// Creates a swarm without neighbors and objects.
    pub fn new(config: SwarmConfig) -> Self {
        Self {
            zone: config.zone,
            rng: Rng::new(config.seed),
            nodes: 0,
            links: BTreeMap::new(),
            objects: BTreeMap::new(),
            order: Vec::new(),
            urgent: BTreeSet::new(),
            bandwidth: config.bandwidth,
            upload: Throttle::default(),
            download: Throttle::default(),
            flow_control: FlowControl::new(),
            uploads: Uploads::new(),
            peer_penalty: PeerPenalty::default(),
            served: 0,
            announcements: Announcements::new(config.pace),
            out: VecDeque::new(),
            housekeeping_at: Instant::ZERO,
            wake: None,
        }
    }

    /// Returns the progress of an object, or `None` if this node does not know it.
    pub fn progress(&self, object: ObjectId) -> Option<&TransferProgress> {
        self.objects.get(&object).map(|object| &object.progress)
    }

    /// Returns whether an object was seeded here, and some of its chunks have not reached a first receiver.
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
    pub fn is_large(&self) -> bool {
        self.nodes > FULL_MESH_MAX
    }

    pub(super) fn send(&mut self, to: NodeId, message: SwarmMessage) {
        self.out.push_back(Output::Send { to, message });
    }

    pub(super) fn misbehaved(&mut self, node: NodeId, reason: Misbehavior) {
        self.out.push_back(Output::Misbehaved { node, reason });
    }

    fn want(&mut self, now: Instant, want: Want) {
        let id = want.object;
        let fits = u32::try_from(want.chunks.len()).is_ok_and(|len| len == want.have.len());
        let known = self.objects.contains_key(&id);
        if known || !fits || want.have.len() > CHUNKS_MAX || self.objects.len() >= OBJECTS_MAX {
            tracing::debug!(object = %id, known, "not taken into the swarm");
            return;
        }
        let object = Object::new(now, want, REFRESH, &mut self.rng);
        let interest = object.interest(id, true);
        if !object.incomplete() {
            self.out.push_back(Output::Complete { object: id });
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
        urgent.filter_map(|id| self.objects.get(id)).any(|object| object.asks.len() > 0)
    }

    fn forget(&mut self, now: Instant, id: ObjectId) {
        let Some(object) = self.objects.get(&id) else { return };
        for node in object.views.keys().copied().collect::<Vec<_>>() {
            self.drop_view(now, id, node);
            self.send(node, SwarmMessage::Leave { object: id });
        }
        self.objects.remove(&id);
        self.order.retain(|other| *other != id);
    }

    fn peer_up(&mut self, now: Instant, node: NodeId, zone: ZoneName) {
        if let Some(link) = self.links.get_mut(&node) {
            link.stand_in(zone, &self.zone);
            return;
        }
        if self.links.len() >= LINKS_MAX {
            tracing::warn!(%node, "more neighbors than there are to be: no chunks go there");
            return;
        }
        self.links.insert(node, SwarmNeighbor::new(now, zone, &self.zone));
        if self.bandwidth.download.is_some() {
            self.tell_credits();
        }
        let interests = self.objects.iter().map(|(&id, object)| object.interest(id, true));
        for message in interests.collect::<Vec<_>>() {
            self.send(node, message);
        }
    }

    fn peer_down(&mut self, now: Instant, node: NodeId) {
        if !self.links.contains_key(&node) {
            return;
        }
        for id in self.order.clone() {
            self.drop_view(now, id, node);
        }
        self.links.remove(&node);
    }

    fn take_transfer(&mut self, now: Instant, event: TransferEvent) {
        match event {
            TransferEvent::Verified { object, index, from } => {
                self.verified(now, object, index, from);
            }
            TransferEvent::Corrupt { object, index, from } => {
                self.corrupt(now, object, index, from);
            }
            TransferEvent::Uploaded { to, object, index } => self.uploaded(now, to, object, index),
            TransferEvent::UploadFailed { to, object, index } => {
                self.upload_failed(to, object, index);
            }
        }
    }

    /// Runs the tasks that are due at `now`.
    fn on_time(&mut self, now: Instant) {
        if now >= self.housekeeping_at {
            self.housekeeping_at = now.after(HOUSEKEEPING);
            self.flow_control.measure(now);
            self.tell_credits();
            self.expire_receipts(now);
            self.resume_links(now);
            self.refresh(now);
            for id in self.order.clone() {
                self.review_import(now, id);
            }
        }
        self.end_penalties(now);
        for id in self.order.clone() {
            self.end_hold_offs(now, id);
            let begins_at = self.objects.get(&id).and_then(|object| object.import.begins_at());
            if begins_at.is_some_and(|at| at <= now) {
                self.review_import(now, id);
            }
        }
        self.handle_late(now);
        self.flush_due(now);
    }

    fn tell_credits(&mut self) {
        let only_asked = self.bandwidth.download.is_some() || self.is_fetching_urgently();
        let credit = if only_asked { 0 } else { self.flow_control.credit(self.links.len()) };
        let mut told = Vec::new();
        for (&node, link) in &mut self.links {
            // Small changes are not worth a message.
            let changed = credit.abs_diff(link.told) > link.told / 2;
            if changed {
                link.told = credit;
                told.push(node);
            }
        }
        for node in told {
            self.send(node, SwarmMessage::Credit { bytes: credit });
        }
    }

    fn expire_receipts(&mut self, now: Instant) {
        for (&node, link) in &mut self.links {
            for (id, index) in link.expire(now) {
                if let Some(object) = self.objects.get_mut(&id) {
                    object.push_failed(node, index);
                }
            }
        }
    }

    fn resume_links(&mut self, now: Instant) {
        let resumed =
            self.links.iter_mut().filter_map(|(&node, link)| link.resume(now).then_some(node));
        for node in resumed.collect::<Vec<_>>() {
            for id in self.order.clone() {
                self.recount(id, node);
            }
        }
    }

    fn refresh(&mut self, now: Instant) {
        let mut interests = Vec::new();
        for (&id, object) in &mut self.objects {
            if !object.incomplete() || now < object.refresh_at {
                continue;
            }
            object.refresh.fail();
            object.refresh_at = now.after(object.refresh.pause());
            interests.push(object.interest(id, true));
        }
        let nodes: Vec<NodeId> = self.links.keys().copied().collect();
        for (message, &to) in interests.iter().flat_map(|it| nodes.iter().map(move |to| (it, to))) {
            self.send(to, message.clone());
        }
    }

    /// Returns the time at which the next task is due.
    fn next_wake(&self, now: Instant) -> Option<Instant> {
        let mut wake = earliest(self.announcements.next(), self.peer_penalty.next_end());
        let mut busy = !self.uploads.is_empty();
        for object in self.objects.values().filter(|object| object.incomplete()) {
            wake = earliest(wake, object.asks.first_deadline());
            wake = earliest(wake, object.promise_deadline());
            wake = earliest(wake, object.origin_hold_off.next_end());
            wake = earliest(wake, object.import.begins_at());
            busy |= !object.views.is_empty();
        }
        for seeding in self.objects.values().filter_map(|object| object.seeding.as_ref()) {
            wake = earliest(wake, seeding.overdue_at(now).map(|(at, _)| at));
        }
        let throttles = self.links.values().map(|link| &link.throttle);
        let throttles = throttles.chain([&self.upload, &self.download]);
        let wake = throttles.map(|it| it.closed_until(now)).fold(wake, earliest);
        let is_paused = |link: &SwarmNeighbor| link.told == 0 && self.bandwidth.download.is_none();
        let of_link =
            |link: &SwarmNeighbor| link.owes_receipts() || link.suspended() || is_paused(link);
        let busy = busy || self.links.values().any(of_link);
        earliest(wake, busy.then_some(self.housekeeping_at))
    }
}

impl Machine for Swarm {
    type Input = Input;
    type Output = Output;

    fn handle(&mut self, now: Instant, input: Input) {
        match input {
            Input::Want(want) => self.want(now, want),
            Input::Forget { object } => self.forget(now, object),
            Input::Urgent(releases) => {
                self.urgent = releases;
                self.sort_objects();
            }
            Input::MeshSize { nodes } => self.nodes = nodes,
            Input::PeerUp { node, zone } => self.peer_up(now, node, zone),
            Input::PeerDown { node } => self.peer_down(now, node),
            Input::Message { from, message } => self.message(now, from, message),
            Input::Transfer(event) => self.take_transfer(now, event),
            Input::Timeout => {}
        }
        if self.wake.is_some_and(|wake| now >= wake) {
            self.on_time(now);
        }
        self.pull(now);
        self.serve(now);
        self.wake = self.next_wake(now);
    }

    fn poll_output(&mut self) -> Option<Output> {
        self.out.pop_front()
    }

    fn poll_timeout(&self) -> Option<Instant> {
        self.wake
    }

    fn check(&self) {
        let uploading: u32 = self.links.values().map(|link| link.uploading).sum();
        assertion::holds(uploading == self.uploads.parts(), || {
            format!(
                "{uploading} parts of slots are counted, and {} are taken",
                self.uploads.parts()
            )
        });
        let asked: u32 = self.links.values().map(|link| link.asked).sum();
        let pending: usize = self.objects.values().map(|object| object.asks.len()).sum();
        assertion::holds(asked as usize == pending, || {
            format!("{asked} requests are counted, and {pending} are pending")
        });
        assertion::holds(self.order.len() == self.objects.len(), || {
            "an object has no place in the order".to_owned()
        });
    }
}
