//! Simulated voters: one event queue, virtual time, a network that loses and delays messages, and
//! disks that lose unsynced writes in a crash. Every output is checked.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::super::*;
use baton_base::disk::{DiskKey, DiskValue, WriteBatch, WriteToken};
use baton_base::id::{LogIndex, NodeId, Term, VoterId};
use baton_base::machine::Machine;
use baton_base::rng::Rng;
use baton_base::time::Instant;

#[derive(Clone, Copy, Debug)]
pub struct Faults {
    /// Lost messages, in percent.
    pub loss: u64,
    /// Time that each message takes at least, in milliseconds.
    pub latency: u64,
    /// Longest further delay of a message, in milliseconds.
    pub delay: u64,
    /// Longest sync of a disk, in milliseconds.
    pub sync: u64,
    /// Failed snapshot fetches, in percent.
    pub fetch_loss: u64,
    /// Deliberate bug: batches are confirmed before they are synced.
    pub confirms_early: bool,
}

pub const NO_FAULTS: Faults =
    Faults { loss: 0, latency: 0, delay: 5, sync: 5, fetch_loss: 0, confirms_early: false };

#[derive(Clone, Debug)]
enum Event {
    Wake { voter: VoterId, daemon_run: u64 },
    Deliver { from: NodeId, to: VoterId, message: VoterMessage },
    Synced { voter: VoterId, daemon_run: u64 },
    Fetched { voter: VoterId, daemon_run: u64, from: NodeId, index: LogIndex, hash: [u8; 32] },
}

/// State machine of the tests: a hash over all entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogDigest {
    pub applied: u64,
    digest: [u8; 32],
}

impl LogDigest {
    fn apply(&mut self, index: LogIndex, entry: &CommittedEntry) {
        let text = format!("{:?} {index} {entry:?}", self.digest);
        self.digest = *blake3::hash(text.as_bytes()).as_bytes();
        self.applied = index.0;
    }

    fn to_bytes(self) -> Vec<u8> {
        [&self.applied.to_le_bytes()[..], &self.digest].concat()
    }

    fn from_bytes(bytes: &[u8]) -> Self {
        let (applied, digest) = bytes.split_first_chunk().unwrap();
        Self { applied: u64::from_le_bytes(*applied), digest: digest.try_into().unwrap() }
    }
}

pub struct VoterHost {
    pub node: NodeId,
    pub voter: Option<Voter>,
    removed_voter: Option<RemovedVoter>,
    pub disk: BTreeMap<DiskKey, DiskValue>,
    unsynced: VecDeque<WriteBatch>,
    daemon_run: u64,
    pub state: LogDigest,
    pub failed: Option<String>,
}

/// Simulated voters and their expected history.
pub struct World {
    pub now: Instant,
    pub rng: Rng,
    pub faults: Faults,
    pub hosts: BTreeMap<VoterId, VoterHost>,
    queue: BTreeMap<(Instant, u64), Event>,
    sequence: u64,
    /// Directed pairs of nodes whose messages are lost.
    pub cut: BTreeSet<(NodeId, NodeId)>,
    /// Committed entries, as first delivered by any voter, and the state after each.
    pub history: BTreeMap<u64, (CommittedEntry, LogDigest)>,
    pub leaders: BTreeMap<Term, VoterId>,
    /// Index of each committed proposal, by handle.
    pub committed_proposals: BTreeMap<u64, LogIndex>,
    pub rejected: BTreeMap<u64, ProposalRejection>,
    pub rejected_changes: Vec<VoterChangeError>,
    pub installs: u64,
    /// Number of snapshot requests that will get no response.
    pub unanswered: u32,
    /// Messages sent by each voter.
    pub sent: BTreeMap<VoterId, u64>,
    pub unknown_voters: Vec<VoterId>,
    next_handle: u64,
    next_voter: u64,
    trace: blake3::Hasher,
    config: VoterConfig,
}

pub fn node_of(voter: VoterId) -> NodeId {
    NodeId([u8::try_from(voter.0).unwrap(); 32])
}

impl World {
    pub fn new(seed: u64, faults: Faults) -> Self {
        let config = VoterConfig { seed, snapshot_interval: 12, retained_entries: 4 };
        Self::with_config(config, faults)
    }

    pub fn with_config(config: VoterConfig, faults: Faults) -> Self {
        let mut world = Self {
            now: Instant::ZERO,
            rng: Rng::new(config.seed),
            faults,
            hosts: BTreeMap::new(),
            queue: BTreeMap::new(),
            sequence: 0,
            cut: BTreeSet::new(),
            history: BTreeMap::new(),
            leaders: BTreeMap::new(),
            committed_proposals: BTreeMap::new(),
            rejected: BTreeMap::new(),
            rejected_changes: Vec::new(),
            installs: 0,
            unanswered: 0,
            sent: BTreeMap::new(),
            unknown_voters: Vec::new(),
            next_handle: 1,
            next_voter: 2,
            trace: blake3::Hasher::new(),
            config,
        };
        let first = VoterId(1);
        let config = world.config.clone();
        let voter = Voter::bootstrap(config, first, node_of(first), world.now, None).unwrap();
        world.start_voter(first, voter);
        world
    }

    /// Creates a mesh of `size` voters that starts with one.
    pub fn with_voters(seed: u64, size: usize, faults: Faults) -> Self {
        let mut world = Self::new(seed, NO_FAULTS);
        world.settle();
        world.grow(size);
        world.faults = faults;
        world
    }

    pub fn grow(&mut self, size: usize) {
        let leader = self.leader().unwrap();
        let missing = size - self.hosts[&leader].voter.as_ref().unwrap().membership().voters.len();
        let new: Vec<VoterId> = (0..missing).map(|_| self.add_learner()).collect();
        self.replace(&new, &[]);
    }

    fn start_voter(&mut self, id: VoterId, voter: Voter) {
        let daemon_run = self.hosts.get(&id).map_or(0, |host| host.daemon_run) + 1;
        let host = self.hosts.entry(id).or_insert_with(|| VoterHost {
            node: node_of(id),
            voter: None,
            removed_voter: None,
            disk: BTreeMap::new(),
            unsynced: VecDeque::new(),
            daemon_run,
            state: LogDigest::default(),
            failed: None,
        });
        host.daemon_run = daemon_run;
        host.state = LogDigest::default();
        host.voter = Some(voter);
        self.drain_outputs(id);
        self.introduce();
    }

    /// Tells every voter on which nodes the others live, as the owner would from the roster.
    fn introduce(&mut self) {
        let all: BTreeMap<_, _> = self.hosts.iter().map(|(id, host)| (*id, host.node)).collect();
        for id in self.ids() {
            self.input(id, Input::VoterAddresses(all.clone()));
        }
    }

    pub fn ids(&self) -> Vec<VoterId> {
        self.hosts.keys().copied().collect()
    }

    pub fn alive(&self) -> Vec<VoterId> {
        let alive = self.hosts.iter().filter(|(_, host)| host.voter.is_some());
        alive.map(|(id, _)| *id).collect()
    }

    pub fn voter(&self, id: VoterId) -> &Voter {
        self.hosts[&id].voter.as_ref().unwrap()
    }

    /// Returns the running leader with the highest term.
    pub fn leader(&self) -> Option<VoterId> {
        let leads = |host: &VoterHost| match host.voter.as_ref()?.role() {
            VoterRole::Leader { term } => Some(term),
            _ => None,
        };
        let leaders =
            self.hosts.iter().filter_map(|(id, host)| leads(host).map(|term| (term, *id)));
        leaders.max().map(|(_, id)| id)
    }

    pub fn members(&self) -> VoterSet {
        self.voter(self.leader().unwrap()).membership().clone()
    }

    fn schedule(&mut self, delay: Duration, event: Event) {
        self.sequence += 1;
        self.queue.insert((self.now.after(delay), self.sequence), event);
    }

    pub fn input(&mut self, id: VoterId, input: Input) {
        let now = self.now;
        let Some(voter) = self.hosts.get_mut(&id).and_then(|host| host.voter.as_mut()) else {
            return;
        };
        voter.handle(now, input);
        self.drain_outputs(id);
    }

    fn drain_outputs(&mut self, id: VoterId) {
        while let Some(output) =
            self.hosts.get_mut(&id).unwrap().voter.as_mut().unwrap().poll_output()
        {
            self.trace.update(format!("{:?} {id} {output:?}\n", self.now).as_bytes());
            self.perform(id, output);
        }
        let host = &self.hosts[&id];
        let (daemon_run, due) = (host.daemon_run, host.voter.as_ref().unwrap().poll_timeout());
        let armed = self.queue.values().any(
            |event| matches!(event, Event::Wake { voter, daemon_run: of } if *voter == id && *of == daemon_run),
        );
        if let (Some(due), false) = (due, armed) {
            self.schedule(due.since(self.now), Event::Wake { voter: id, daemon_run });
        }
    }

    fn random_delay(&mut self, max_millis: u64) -> Duration {
        Duration::from_micros(200 + self.rng.below(max_millis * 1000))
    }

    fn perform(&mut self, id: VoterId, output: Output) {
        let daemon_run = self.hosts[&id].daemon_run;
        match output {
            Output::Persist(batch) => self.persist(id, batch),
            Output::Send { to, message } => self.send(id, to, message),
            Output::Committed { index, entry, handle } => {
                if let Some(handle) = handle {
                    self.committed_proposals.insert(handle, index);
                }
                self.committed(id, index, entry);
            }
            Output::InstallSnapshot { index, snapshot, .. } => {
                let state = LogDigest::from_bytes(&snapshot);
                assert_eq!(state.applied, index.0);
                assert_eq!(state, self.history[&index.0].1, "{id} installs what never was");
                self.hosts.get_mut(&id).unwrap().state = state;
                self.installs += 1;
            }
            Output::CreateSnapshot { at } => {
                let state = self.hosts[&id].state;
                assert_eq!(state.applied, at.0, "asked for another place than it has handed out");
                if self.unanswered > 0 {
                    self.unanswered -= 1;
                    return;
                }
                self.input(id, Input::SnapshotReady { index: at, data: state.to_bytes() });
            }
            Output::FetchSnapshot { from, index, hash, .. } => {
                let delay = self.random_delay(self.faults.delay * 3);
                self.schedule(
                    delay,
                    Event::Fetched { voter: id, daemon_run, from, index, hash: hash.0 },
                );
            }
            Output::Role(VoterRole::Leader { term }) => {
                let leader = *self.leaders.entry(term).or_insert(id);
                assert_eq!(leader, id, "two leaders in term {term}");
            }
            Output::Role(_) => {}
            Output::Rejected { handle, reason, .. } => {
                self.rejected.insert(handle, reason);
            }
            Output::ChangeRejected(error) => self.rejected_changes.push(error),
            Output::UnknownVoter { voter, .. } => self.unknown_voters.push(voter),
            Output::Failed(reason) => self.hosts.get_mut(&id).unwrap().failed = Some(reason),
        }
    }

    fn committed(&mut self, id: VoterId, index: LogIndex, entry: CommittedEntry) {
        let host = self.hosts.get_mut(&id).unwrap();
        assert_eq!(host.state.applied + 1, index.0, "{id} skips or repeats an entry");
        host.state.apply(index, &entry);
        let state = host.state;
        let truth = self.history.entry(index.0).or_insert((entry.clone(), state));
        assert_eq!(truth.0, entry, "{id} has another entry at {index}");
        assert_eq!(truth.1, state, "{id} came to {index} another way");
    }

    fn persist(&mut self, id: VoterId, batch: WriteBatch) {
        let token = batch.token;
        let daemon_run = self.hosts[&id].daemon_run;
        self.hosts.get_mut(&id).unwrap().unsynced.push_back(batch);
        let delay = self.random_delay(self.faults.sync);
        self.schedule(delay, Event::Synced { voter: id, daemon_run });
        if self.faults.confirms_early {
            self.input(id, Input::Persisted(token));
        }
    }

    fn send(&mut self, id: VoterId, to: NodeId, message: VoterMessage) {
        let from = self.hosts[&id].node;
        *self.sent.entry(id).or_default() += 1;
        if self.rng.chance(self.faults.loss, 100) {
            return;
        }
        let latency = Duration::from_millis(self.faults.latency);
        let delay = latency + self.random_delay(self.faults.delay);
        let to_voter = message.to;
        assert_eq!(node_of(to_voter), to);
        self.schedule(delay, Event::Deliver { from, to: to_voter, message });
    }

    /// Processes the next event if it is due before `end`.
    fn step(&mut self, end: Instant) -> bool {
        let Some((at, sequence)) = self.queue.keys().next().copied() else { return false };
        if at > end {
            return false;
        }
        let event = self.queue.remove(&(at, sequence)).unwrap();
        self.now = at;
        match event {
            Event::Wake { voter, daemon_run } if self.is_running(voter, daemon_run) => {
                self.input(voter, Input::Timeout);
            }
            Event::Deliver { from, to, message } if !self.cut.contains(&(from, node_of(to))) => {
                let removed_voter =
                    self.hosts.get_mut(&to).and_then(|host| host.removed_voter.as_mut());
                match removed_voter.and_then(|it| it.respond(from, &message)) {
                    Some(response) => self.send(to, from, response),
                    None => self.input(to, Input::Message { from, message }),
                }
            }
            Event::Synced { voter, daemon_run } if self.is_running(voter, daemon_run) => {
                self.synced(voter)
            }
            Event::Fetched { voter, daemon_run, from, index, hash }
                if self.is_running(voter, daemon_run) =>
            {
                self.fetched(voter, from, index, hash);
            }
            _ => {}
        }
        true
    }

    fn is_running(&self, voter: VoterId, daemon_run: u64) -> bool {
        let host = &self.hosts[&voter];
        host.voter.is_some() && host.daemon_run == daemon_run
    }

    /// Writes the oldest batch to disk, whichever sync ends first.
    fn synced(&mut self, id: VoterId) {
        let host = self.hosts.get_mut(&id).unwrap();
        let batch = host.unsynced.pop_front().unwrap();
        let token: WriteToken = batch.token;
        write(&mut host.disk, batch);
        if !self.faults.confirms_early {
            self.input(id, Input::Persisted(token));
        }
    }

    fn fetched(&mut self, id: VoterId, from: NodeId, index: LogIndex, hash: [u8; 32]) {
        let source = self.hosts.values().find(|host| host.node == from);
        let snapshot = source.and_then(|host| host.voter.as_ref()?.snapshot());
        let data = snapshot.filter(|(meta, _)| meta.hash.0 == hash).map(|(_, data)| data.to_vec());
        let lost = self.rng.chance(self.faults.fetch_loss, 100);
        let cut = self.cut.contains(&(from, node_of(id)));
        self.input(
            id,
            match data {
                Some(data) if !lost && !cut => Input::SnapshotFetched { index, data },
                _ => Input::SnapshotFailed { index },
            },
        );
    }

    pub fn run(&mut self, millis: u64) {
        let end = self.now.after(Duration::from_millis(millis));
        while self.step(end) {}
        self.now = end;
    }

    /// Runs until `done`, for 60 s at most.
    #[track_caller]
    pub fn run_until(&mut self, what: &str, done: impl Fn(&Self) -> bool) {
        let end = self.now.after(Duration::from_secs(60));
        while !done(self) {
            assert!(self.step(end), "never: {what}; {}", self.describe());
        }
    }

    pub fn describe(&self) -> String {
        let hosts = self.hosts.iter().map(|(id, host)| match &host.voter {
            Some(voter) => format!(
                "{id}: {:?} applied {} failed {:?} dropped {:?} members {:?}",
                voter.role(),
                voter.applied_index(),
                host.failed,
                voter.drop_counts(),
                member_ids(voter.membership()),
            ),
            None => format!("{id}: down"),
        });
        hosts.collect::<Vec<_>>().join("\n")
    }

    /// Runs until there is a leader and all running members have applied the same entries.
    #[track_caller]
    pub fn settle(&mut self) {
        self.run_until("a settled mesh", |world| {
            let Some(leader) = world.leader() else { return false };
            let leader = world.voter(leader);
            let last = world.history.keys().last().copied().unwrap_or(0);
            let live = |id: &VoterId| world.hosts.get(id).is_some_and(|host| host.voter.is_some());
            let members = leader.membership();
            let caught_up = |(id, _): (VoterId, NodeId)| {
                !live(&id) || world.voter(id).applied_index() == leader.applied_index()
            };
            leader.applied_index().0 == last && !members.is_joint() && members.all().all(caught_up)
        });
    }

    pub fn crash(&mut self, id: VoterId) {
        let host = self.hosts.get_mut(&id).unwrap();
        host.voter = None;
        host.unsynced.clear();
        self.disconnect(id);
    }

    /// Crashes a voter after a random number of its oldest batches has reached the disk.
    pub fn crash_mid_write(&mut self, id: VoterId) {
        let host = self.hosts.get_mut(&id).unwrap();
        let kept = self.rng.below(host.unsynced.len() as u64 + 1);
        for _ in 0..kept {
            write(&mut host.disk, host.unsynced.pop_front().unwrap());
        }
        self.crash(id);
    }

    pub fn restart(&mut self, id: VoterId) {
        let host = &self.hosts[&id];
        let config = self.config.clone();
        let voter = match Voter::restore(config.clone(), self.now, &host.disk) {
            Ok(voter) => voter,
            // The voter was new and had sent nothing yet, so it starts over.
            Err(RestoreError::NoVoter) => Voter::join(config, id, host.node, self.now).unwrap(),
            Err(error) => panic!("{id}: {error}"),
        };
        self.start_voter(id, voter);
        self.reconnect(id);
    }

    fn disconnect(&mut self, id: VoterId) {
        let node = node_of(id);
        for other in self.ids() {
            if other != id {
                self.input(other, Input::PeerLost(node));
            }
        }
    }

    fn reconnect(&mut self, id: VoterId) {
        let node = node_of(id);
        for other in self.ids() {
            if other != id {
                self.input(other, Input::PeerConnected(node));
                self.input(id, Input::PeerConnected(node_of(other)));
            }
        }
    }

    /// Breaks and reopens the stream between two voters. Messages in transit arrive late.
    pub fn flap(&mut self, a: VoterId, b: VoterId) {
        for (one, other) in [(a, b), (b, a)] {
            self.input(one, Input::PeerLost(node_of(other)));
            self.input(one, Input::PeerConnected(node_of(other)));
        }
    }

    /// Shuts down a removed voter, as its node would.
    pub fn retire(&mut self, id: VoterId) {
        let host = self.hosts.get_mut(&id).unwrap();
        host.removed_voter = host.voter.take().map(Voter::into_removed);
    }

    pub fn isolate(&mut self, id: VoterId) {
        for other in self.ids() {
            self.cut.insert((node_of(id), node_of(other)));
            self.cut.insert((node_of(other), node_of(id)));
        }
    }

    pub fn heal(&mut self) {
        self.cut.clear();
        for id in self.alive() {
            self.reconnect(id);
        }
    }

    pub fn propose_at(&mut self, id: VoterId) -> u64 {
        let handle = self.next_handle;
        self.next_handle += 1;
        self.input(id, Input::Propose { handle, command: handle.to_le_bytes().to_vec() });
        handle
    }

    /// Commits `count` commands, with as many attempts as needed.
    #[track_caller]
    pub fn commit(&mut self, count: usize) {
        for _ in 0..count {
            let end = self.now.after(Duration::from_secs(60));
            while !self.try_commit() {
                assert!(self.now < end, "nothing is committed: {}", self.describe());
                self.run(50);
            }
        }
    }

    fn try_commit(&mut self) -> bool {
        self.run_until("a leader", |world| world.leader().is_some());
        let handle = self.propose_at(self.leader().unwrap());
        self.run(500);
        self.committed_proposals.contains_key(&handle)
    }

    /// Creates a host that the leader does not know yet.
    pub fn new_host(&mut self) -> VoterId {
        let id = VoterId(self.next_voter);
        self.next_voter += 1;
        let voter = Voter::join(self.config.clone(), id, node_of(id), self.now).unwrap();
        self.start_voter(id, voter);
        id
    }

    pub fn add_learner(&mut self) -> VoterId {
        let id = self.new_host();
        let leader = self.leader().unwrap();
        self.input(leader, Input::AddLearner { voter: id, node: node_of(id) });
        self.run_until("a learner", |world| {
            world.leader().is_some() && world.members().learners.contains_key(&id)
        });
        id
    }

    pub fn replace(&mut self, promote: &[VoterId], remove: &[VoterId]) {
        let leader = self.leader().unwrap();
        let (promote, remove) = (promote.to_vec(), remove.to_vec());
        self.input(leader, Input::ReplaceVoters { promote, remove });
        self.run(50);
        self.settle();
    }

    pub fn trace(&self) -> String {
        self.trace.finalize().to_string()
    }
}

pub fn member_ids(members: &VoterSet) -> (Vec<u64>, Vec<u64>, Vec<u64>) {
    let ids = |set: &BTreeMap<VoterId, NodeId>| set.keys().map(|id| id.0).collect();
    (ids(&members.voters), ids(&members.learners), ids(&members.outgoing))
}

fn write(disk: &mut BTreeMap<DiskKey, DiskValue>, batch: WriteBatch) {
    for (key, value) in batch.writes {
        match value {
            Some(value) => disk.insert(key, value),
            None => disk.remove(&key),
        };
    }
}
