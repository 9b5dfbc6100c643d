//! The voter: its creation, and the dispatch of its inputs. The files beside this one hold its parts.

use std::any::Any;
use std::collections::{BTreeMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use slog::{Discard, Logger, o};

use super::config::{HEARTBEAT_TICKS, TICK, TICKS_PER_WAKE_MAX, VoterConfig};
use super::election::Election;
use super::entry::{EntryBody, LogEntry};
use super::event::{Dropped, Input, Output, VoterRole};
use super::message::SnapshotMeta;
use super::message_streams::MessageStreams;
use super::outbox::{Outbox, PendingStep};
use super::raft_types::{INVALID_ID, RaftError, RaftHardState, RawNode, StateRole};
use super::snapshot::{Fetching, Wanted};
use super::storage::LogStore;
use super::stored::{Identity, RestoreError, StoredVoter, read_all, write_entry, write_hard_state};
use super::voter_addresses::VoterAddresses;
use super::voter_set::{VoterChange, VoterSet};
use baton_base::assertion;
use baton_base::disk::{Key, Value, Write};
use baton_base::id::{LogIndex, NodeId, Term, VoterId};
use baton_base::machine::Machine;
use baton_base::time::Instant;

/// Voter of the consensus: a facade over raft-rs.
///
/// A voter holds each message back until everything that the message depends on is durable. It hands out each committed
/// entry once and in order. If raft-rs panics, the voter stops and its node goes on.
pub struct Voter {
    pub(super) id: VoterId,
    pub(super) config: VoterConfig,
    pub(super) raft: RawNode<LogStore>,
    pub(super) members: VoterSet,
    pub(super) addresses: VoterAddresses,
    pub(super) streams: MessageStreams,
    pub(super) election: Election,
    pub(super) outbox: Outbox,
    pub(super) outputs: VecDeque<Output>,
    pub(super) role: VoterRole,
    pub(super) now: Instant,
    last_tick: Instant,
    /// Terms and handles of local proposals, by their index in the log.
    pub(super) proposals: BTreeMap<LogIndex, (u64, u64)>,
    pub(super) wanted: Option<Wanted>,
    pub(super) fetching: Option<Fetching>,
    /// Verified snapshot that is being passed to raft-rs.
    pub(super) arriving: Option<(SnapshotMeta, Arc<[u8]>)>,
    /// Time of the last message from each voter.
    pub(super) heard: BTreeMap<VoterId, Instant>,
    /// Number of ticks for which each member has been fetching a snapshot.
    pub(super) offered: BTreeMap<VoterId, u32>,
    pub(super) dropped: BTreeMap<Dropped, u64>,
    phase: VoterPhase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum VoterPhase {
    /// The first entry of a new log is not durable yet.
    Founding,
    Running,
    Failed,
}

impl Voter {
    /// Creates the first voter of a new mesh. Its log begins with the entry that makes it the only voter, followed by
    /// `command`. Both are in the first batch, so that a crash leaves all of it or nothing.
    ///
    /// # Errors
    /// `voter` is 0, or raft-rs refuses to start.
    pub fn found(
        config: VoterConfig,
        voter: VoterId,
        node: NodeId,
        now: Instant,
        command: Option<Vec<u8>>,
    ) -> Result<Self, RestoreError> {
        let change = EntryBody::Change(VoterChange::Found { voter, node });
        let bodies = [Some(change), command.map(EntryBody::Command)];
        let first: Vec<_> = (1..)
            .zip(bodies.into_iter().flatten())
            .map(|(index, body)| LogEntry { term: 1, index: LogIndex(index), body })
            .collect();
        let entries: Result<_, _> = first.iter().map(LogEntry::to_raft).collect();
        let entries = entries.map_err(|error| RestoreError::Refused(error.to_string()))?;
        let state = RaftHardState { term: 1, commit: 1, ..RaftHardState::default() };
        let identity = Identity { voter, node, starts: 1 };
        let mut writes = vec![identity.write(), write_hard_state(&state)];
        writes.extend(first.iter().map(write_entry));
        let log = LogStore::new(state, (0, 0), entries, None);
        let mut founder = Self::begin(config, identity, log, now)?;
        founder.start_founding(1, writes);
        Ok(founder)
    }

    /// Creates a voter on an empty disk. The leader must then add it as a learner. Until [`Input::Introduce`] names the
    /// other voters, it accepts no messages.
    ///
    /// # Errors
    /// `voter` is 0.
    pub fn join(
        config: VoterConfig,
        voter: VoterId,
        node: NodeId,
        now: Instant,
    ) -> Result<Self, RestoreError> {
        let identity = Identity { voter, node, starts: 1 };
        let mut joiner = Self::begin(config, identity, LogStore::default(), now)?;
        joiner.start(0, vec![identity.write()]);
        Ok(joiner)
    }

    /// Restores a voter after a restart from the batches on its disk. It hands out its snapshot, if it has one, and
    /// then the committed entries after it.
    ///
    /// # Errors
    /// The stored data is unreadable or contradicts itself. The voter must then be replaced by one with a new id.
    pub fn restore(
        config: VoterConfig,
        now: Instant,
        stored: &BTreeMap<Key, Value>,
    ) -> Result<Self, RestoreError> {
        let StoredVoter { identity, term, log, snapshot } = read_all(stored)?;
        let identity = Identity { starts: identity.starts.saturating_add(1), ..identity };
        let mut voter = Self::begin(config, identity, log, now)?;
        if let Some((meta, data)) = snapshot {
            voter.adopt(meta.members.clone());
            voter.push(Output::Install {
                index: meta.index,
                members: meta.members,
                snapshot: data,
            });
        }
        voter.outbox = Outbox::new(term);
        voter.start(term, vec![identity.write()]);
        Ok(voter)
    }

    pub(super) fn begin(
        config: VoterConfig,
        identity: Identity,
        log: LogStore,
        now: Instant,
    ) -> Result<Self, RestoreError> {
        let raft = build(&config, identity.voter, log)?;
        let mut voter = Self {
            id: identity.voter,
            election: Election::new(config.seed, identity.voter),
            config,
            raft,
            members: VoterSet::default(),
            addresses: VoterAddresses::default(),
            streams: MessageStreams::new(identity.starts),
            outbox: Outbox::new(0),
            outputs: VecDeque::new(),
            role: VoterRole::Follower { leader: None },
            now,
            last_tick: now,
            proposals: BTreeMap::new(),
            wanted: None,
            fetching: None,
            arriving: None,
            heard: BTreeMap::new(),
            offered: BTreeMap::new(),
            dropped: BTreeMap::new(),
            phase: VoterPhase::Running,
        };
        voter.addresses.learn([(identity.voter, identity.node)], &VoterSet::default());
        voter.election.set(&mut voter.raft);
        Ok(voter)
    }

    /// Persists the first batch of a new log. The voter runs for leader once it is durable.
    pub(super) fn start_founding(&mut self, term: u64, writes: Vec<Write>) {
        self.phase = VoterPhase::Founding;
        self.start(term, writes);
    }

    /// Persists the first batch. Nothing is sent until it is durable.
    fn start(&mut self, term: u64, writes: Vec<Write>) {
        self.persist(PendingStep { term, ..PendingStep::default() }, writes);
        self.guarded(Self::drain);
    }

    /// Returns the id of this voter.
    pub fn id(&self) -> VoterId {
        self.id
    }

    /// Returns the current role.
    pub fn role(&self) -> VoterRole {
        self.role
    }

    /// Returns the membership after the last entry that was handed out.
    pub fn membership(&self) -> &VoterSet {
        &self.members
    }

    /// Returns the last entry that was handed out or is in a snapshot.
    pub fn applied(&self) -> LogIndex {
        LogIndex(self.raft.raft.raft_log.applied())
    }

    /// Returns the number of dropped messages by reason.
    pub fn dropped(&self) -> &BTreeMap<Dropped, u64> {
        &self.dropped
    }

    /// Returns whether the voter has hit an unrecoverable error and has stopped.
    pub fn has_failed(&self) -> bool {
        self.phase == VoterPhase::Failed
    }

    pub(super) fn is_founding(&self) -> bool {
        self.phase == VoterPhase::Founding
    }

    pub(super) fn push(&mut self, output: Output) {
        if !self.has_failed() {
            self.outputs.push_back(output);
        }
    }

    pub(super) fn count(&mut self, reason: Dropped) {
        *self.dropped.entry(reason).or_default() += 1;
    }

    /// Adopts a new membership.
    pub(super) fn adopt(&mut self, members: VoterSet) {
        self.addresses.confirm(&members);
        self.members = members;
        let members = &self.members;
        self.heard.retain(|voter, _| members.node(*voter).is_some());
        self.offered.retain(|voter, _| members.node(*voter).is_some());
        let addresses = &self.addresses;
        self.streams.retain(|voter| addresses.node(voter).is_some());
    }

    /// Returns whether raft-rs considers this voter the leader, whatever it has handed out.
    pub(super) fn leads(&self) -> bool {
        self.raft.raft.state == StateRole::Leader
    }

    /// Starts the founder once its first entry is durable. It runs for leader at once.
    pub(super) fn founded(&mut self) {
        self.phase = VoterPhase::Running;
        self.drain();
        // This is the only voter, so nobody can object.
        if let Err(error) = self.raft.campaign() {
            tracing::debug!(voter = %self.id, %error, "the founder does not lead yet");
        }
    }

    /// Runs `step`. A panic in raft-rs ends this voter and nothing else.
    fn guarded(&mut self, step: impl FnOnce(&mut Self)) {
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| step(self))) {
            self.fail(panic_text(panic.as_ref()));
        }
    }

    /// Stops this voter and drops its pending outputs, because they may rest on a corrupt state.
    pub(super) fn fail(&mut self, reason: String) {
        self.phase = VoterPhase::Failed;
        self.outputs.clear();
        self.outputs.push_back(Output::Failed(reason));
    }

    fn take(&mut self, input: Input) {
        match input {
            Input::Timeout => self.wake(),
            Input::Propose { handle, command } => self.propose(handle, command),
            Input::Message { from, message } => self.receive(from, message),
            Input::Persisted(token) => self.persisted(token),
            Input::PeerConnected(node) => self.streams.connected(node),
            Input::PeerLost(node) => self.lost(node),
            Input::Introduce(voters) => self.addresses.learn(voters, &self.members),
            Input::AddLearner { voter, node } => self.add_learner(voter, node),
            Input::ReplaceVoters { promote, remove } => {
                self.change(VoterChange::Replace { promote, remove });
            }
            Input::SnapshotReady { index, data } => self.snapshot_ready(index, data),
            Input::SnapshotFetched { index, data } => self.snapshot_fetched(index, data),
            Input::SnapshotFailed { index } => self.snapshot_failed(index),
        }
        if !self.has_failed() {
            self.drain();
        }
    }

    /// Advances the clock of raft-rs to the current time.
    fn wake(&mut self) {
        let passed = self.now.since(self.last_tick).as_micros() / TICK.as_micros();
        let passed = u64::try_from(passed).unwrap_or(u64::MAX);
        if passed > TICKS_PER_WAKE_MAX {
            self.last_tick = self.now;
        } else {
            self.last_tick = self.last_tick.after(TICK.saturating_mul(passed as u32));
        }
        for _ in 0..passed.min(TICKS_PER_WAKE_MAX) {
            self.tick();
            self.drain();
        }
    }

    fn tick(&mut self) {
        // A voter with unsynced writes must not run for leader: raft-rs assumes that the log of a sole voter is durable
        // when it wins.
        if !self.leads() && !self.outbox.is_empty() {
            return;
        }
        let ran = self.raft.tick() && !self.leads();
        if ran {
            self.election.tried();
        }
        self.election.set(&mut self.raft);
        self.watch_offers();
        self.hand_over_if_leaving();
    }

    pub(super) fn note_role(&mut self) {
        let role = self.present_role();
        if role != self.role {
            self.role = role;
            self.push(Output::Role(role));
        }
    }

    fn present_role(&self) -> VoterRole {
        let raft = &self.raft.raft;
        match raft.state {
            StateRole::Leader if raft.apply_to_current_term() => {
                VoterRole::Leader { term: Term(raft.term) }
            }
            StateRole::Leader | StateRole::Candidate | StateRole::PreCandidate => {
                VoterRole::Candidate
            }
            StateRole::Follower => VoterRole::Follower { leader: self.leader() },
        }
    }

    pub(super) fn leader(&self) -> Option<NodeId> {
        let leader = self.raft.raft.leader_id;
        (leader != INVALID_ID).then(|| self.addresses.node(VoterId(leader))).flatten()
    }
}

impl Machine for Voter {
    type Input = Input;
    type Output = Output;

    fn handle(&mut self, now: Instant, input: Input) {
        if self.has_failed() {
            return;
        }
        self.now = self.now.max(now);
        self.guarded(|voter| voter.take(input));
    }

    fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    fn poll_timeout(&self) -> Option<Instant> {
        // A leader acts only on ticks with a heartbeat.
        let ticks = if self.leads() { HEARTBEAT_TICKS as u32 } else { 1 };
        (!self.has_failed()).then(|| self.last_tick.after(TICK * ticks))
    }

    fn check(&self) {
        let is_sound = self.members.voters.is_empty() || self.members.is_sound();
        assertion::holds(is_sound, || format!("the voters are inconsistent: {:?}", self.members));
    }
}

/// Creates the raft-rs node, which panics if the stored state contradicts itself.
fn build(
    config: &VoterConfig,
    id: VoterId,
    log: LogStore,
) -> Result<RawNode<LogStore>, RestoreError> {
    if id == VoterId(0) {
        return Err(RestoreError::Refused("a voter's id is not 0".to_owned()));
    }
    let raft = config.to_raft(id, log.snapshot_index().0);
    let built =
        catch_unwind(AssertUnwindSafe(|| RawNode::new(&raft, log, &Logger::root(Discard, o!()))));
    match built {
        Ok(node) => node.map_err(|error: RaftError| RestoreError::Refused(error.to_string())),
        Err(panic) => Err(RestoreError::Refused(panic_text(panic.as_ref()))),
    }
}

fn panic_text(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()))
        .unwrap_or_else(|| "a panic without words".to_owned())
}
