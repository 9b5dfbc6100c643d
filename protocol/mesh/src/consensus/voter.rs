//! [`Voter`], a node's Raft instance: its constructors and the dispatch of its inputs. The sibling
//! modules add further `impl Voter` blocks.

use std::any::Any;
use std::collections::{BTreeMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use slog::{Discard, Logger, o};

use super::backoff::ElectionBackoff;
use super::config::{
    CALM_TICKS, ELECTION_TICKS, HEARTBEAT_TICKS, TICK, TICKS_PER_WAKE_MAX, VoterConfig,
};
use super::disk_records::{
    RestoreError, StoredVoter, VoterIdentity, read_stored_voter, write_entry, write_hard_state,
};
use super::election::ElectionTimeout;
use super::entry::{EntryBody, LogEntry};
use super::event::{DropReason, Input, Output, VoterRole};
use super::message::SnapshotMeta;
use super::message_streams::MessageStreams;
use super::outbox::{Outbox, PendingStep};
use super::raft_types::{INVALID_ID, RaftError, RaftHardState, RawNode, StateRole};
use super::snapshot::{SnapshotFetch, SnapshotRequest};
use super::storage::LogStore;
use super::voter_addresses::VoterAddresses;
use super::voter_set::{VoterChange, VoterSet};
use baton_base::assertion;
use baton_base::disk::{DiskKey, DiskValue, Write};
use baton_base::id::{LogIndex, NodeId, Term, VoterId};
use baton_base::machine::Machine;
use baton_base::time::Instant;

/// One node's Raft instance: a facade over raft-rs.
///
/// A voter holds each message back until everything that the message depends on is durable. It
/// delivers each committed entry once and in order. If raft-rs panics, the voter stops and its node
/// keeps running.
pub struct Voter {
    pub(super) id: VoterId,
    pub(super) config: VoterConfig,
    pub(super) raft: RawNode<LogStore>,
    pub(super) members: VoterSet,
    pub(super) addresses: VoterAddresses,
    pub(super) streams: MessageStreams,
    pub(super) election: ElectionTimeout,
    pub(super) backoff: ElectionBackoff,
    pub(super) outbox: Outbox,
    pub(super) outputs: VecDeque<Output>,
    pub(super) role: VoterRole,
    pub(super) now: Instant,
    last_tick: Instant,
    /// Terms and handles of local proposals, by their index in the log.
    pub(super) proposals: BTreeMap<LogIndex, (u64, u64)>,
    pub(super) snapshot_request: Option<SnapshotRequest>,
    pub(super) snapshot_fetch: Option<SnapshotFetch>,
    /// Verified snapshot that is being passed to raft-rs.
    pub(super) incoming_snapshot: Option<(SnapshotMeta, Arc<[u8]>)>,
    /// Time of the last message from each voter.
    pub(super) last_heard: BTreeMap<VoterId, Instant>,
    /// Last term in which a leader has asked this voter to take over.
    pub(super) transfer_term: Option<u64>,
    /// Number of ticks for which each member has been fetching a snapshot.
    pub(super) snapshot_offer_ticks: BTreeMap<VoterId, u32>,
    pub(super) drop_counts: BTreeMap<DropReason, u64>,
    phase: VoterPhase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum VoterPhase {
    /// The first entry of a new log is not durable yet.
    Bootstrapping,
    Running,
    Failed,
}

impl Voter {
    /// Creates the first voter of a new mesh. Its log starts with the entry that makes it the only
    /// voter, followed by `command`. Both entries are in the first batch, so that a crash leaves
    /// both or neither.
    ///
    /// # Errors
    /// `voter` is 0, or raft-rs refuses to start.
    pub fn bootstrap(
        config: VoterConfig,
        voter: VoterId,
        node: NodeId,
        now: Instant,
        command: Option<Vec<u8>>,
    ) -> Result<Self, RestoreError> {
        let change = EntryBody::Change(VoterChange::Found { voter, node });
        let bodies = [Some(change), command.map(EntryBody::Command)];
        let first_entries: Vec<_> = (1..)
            .zip(bodies.into_iter().flatten())
            .map(|(index, body)| LogEntry { term: 1, index: LogIndex(index), body })
            .collect();
        let entries: Result<_, _> = first_entries.iter().map(LogEntry::to_raft).collect();
        let entries = entries.map_err(|error| RestoreError::Refused(error.to_string()))?;
        let hard_state = RaftHardState { term: 1, commit: 1, ..RaftHardState::default() };
        let identity = VoterIdentity { voter, node, starts: 1 };
        let mut writes = vec![identity.to_write(), write_hard_state(&hard_state)];
        writes.extend(first_entries.iter().map(write_entry));
        let log = LogStore::new(hard_state, (0, 0), entries, None);
        let mut founder = Self::from_log(config, identity, log, now)?;
        founder.start_bootstrap(1, writes);
        Ok(founder)
    }

    /// Creates a voter on an empty disk. The leader must then add it as a learner. Until
    /// [`Input::VoterAddresses`] names the other voters, it accepts no messages.
    ///
    /// # Errors
    /// `voter` is 0.
    pub fn join(
        config: VoterConfig,
        voter: VoterId,
        node: NodeId,
        now: Instant,
    ) -> Result<Self, RestoreError> {
        let identity = VoterIdentity { voter, node, starts: 1 };
        let mut joiner = Self::from_log(config, identity, LogStore::default(), now)?;
        joiner.start(0, vec![identity.to_write()]);
        Ok(joiner)
    }

    /// Restores a voter from its disk after a restart. The voter emits its snapshot, if it has one,
    /// and then the committed entries after it.
    ///
    /// # Errors
    /// The stored data is unreadable or inconsistent. The voter must then be replaced by one with a
    /// new id.
    pub fn restore(
        config: VoterConfig,
        now: Instant,
        disk: &BTreeMap<DiskKey, DiskValue>,
    ) -> Result<Self, RestoreError> {
        let StoredVoter { identity, term, log, snapshot } = read_stored_voter(disk)?;
        let identity = VoterIdentity { starts: identity.starts.saturating_add(1), ..identity };
        let mut voter = Self::from_log(config, identity, log, now)?;
        if let Some((meta, data)) = snapshot {
            voter.set_members(meta.members.clone());
            voter.push(Output::InstallSnapshot {
                index: meta.index,
                members: meta.members,
                snapshot: data,
            });
        }
        voter.outbox = Outbox::new(term);
        voter.start(term, vec![identity.to_write()]);
        Ok(voter)
    }

    pub(super) fn from_log(
        config: VoterConfig,
        identity: VoterIdentity,
        log: LogStore,
        now: Instant,
    ) -> Result<Self, RestoreError> {
        let raft = new_raw_node(&config, identity.voter, log)?;
        let mut voter = Self {
            id: identity.voter,
            election: ElectionTimeout::new(config.seed, identity.voter),
            backoff: ElectionBackoff::new(now),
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
            snapshot_request: None,
            snapshot_fetch: None,
            incoming_snapshot: None,
            last_heard: BTreeMap::new(),
            transfer_term: None,
            snapshot_offer_ticks: BTreeMap::new(),
            drop_counts: BTreeMap::new(),
            phase: VoterPhase::Running,
        };
        voter.addresses.learn([(identity.voter, identity.node)], &VoterSet::default());
        voter.election.apply_to(&mut voter.raft);
        Ok(voter)
    }

    /// Persists the first batch of a new log. The voter runs for leader once it is durable.
    pub(super) fn start_bootstrap(&mut self, term: u64, writes: Vec<Write>) {
        self.phase = VoterPhase::Bootstrapping;
        self.start(term, writes);
    }

    /// Persists the first batch. Nothing is sent until it is durable.
    fn start(&mut self, term: u64, writes: Vec<Write>) {
        self.persist(PendingStep { term, ..PendingStep::default() }, writes);
        self.catch_panic(Self::process_ready);
    }

    pub fn id(&self) -> VoterId {
        self.id
    }

    pub fn role(&self) -> VoterRole {
        self.role
    }

    /// Returns the membership after the last applied entry.
    pub fn membership(&self) -> &VoterSet {
        &self.members
    }

    /// Returns the index of the last entry that was applied or is in a snapshot.
    pub fn applied_index(&self) -> LogIndex {
        LogIndex(self.raft.raft.raft_log.applied())
    }

    /// Returns the number of dropped messages by reason.
    pub fn drop_counts(&self) -> &BTreeMap<DropReason, u64> {
        &self.drop_counts
    }

    /// Returns whether the voter has hit an unrecoverable error and has stopped.
    pub fn has_failed(&self) -> bool {
        self.phase == VoterPhase::Failed
    }

    pub(super) fn is_bootstrapping(&self) -> bool {
        self.phase == VoterPhase::Bootstrapping
    }

    pub(super) fn push(&mut self, output: Output) {
        if !self.has_failed() {
            self.outputs.push_back(output);
        }
    }

    pub(super) fn count_dropped(&mut self, reason: DropReason) {
        *self.drop_counts.entry(reason).or_default() += 1;
    }

    pub(super) fn set_members(&mut self, members: VoterSet) {
        self.addresses.update_from_log(&members);
        self.members = members;
        let members = &self.members;
        self.last_heard.retain(|voter, _| members.node(*voter).is_some());
        self.snapshot_offer_ticks.retain(|voter, _| members.node(*voter).is_some());
        let addresses = &self.addresses;
        self.streams.retain(|voter| addresses.node(voter).is_some());
    }

    /// Returns whether raft-rs considers this voter the leader, even if it has not applied the
    /// entries of earlier terms yet.
    pub(super) fn is_raft_leader(&self) -> bool {
        self.raft.raft.state == StateRole::Leader
    }

    /// Starts the first voter of a mesh once its first entry is durable. The voter runs for leader
    /// at once.
    pub(super) fn finish_bootstrap(&mut self) {
        self.phase = VoterPhase::Running;
        self.process_ready();
        // This is the only voter, so nobody can object.
        if let Err(error) = self.raft.campaign() {
            tracing::debug!(voter = %self.id, %error, "the founder does not lead yet");
        }
    }

    /// Runs `step`. A panic in raft-rs stops this voter and nothing else.
    fn catch_panic(&mut self, step: impl FnOnce(&mut Self)) {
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

    fn dispatch(&mut self, input: Input) {
        // The ticks that it has slept through lie before this input, which may reset their count.
        if self.is_calm_follower() && self.now < self.last_tick.after(TICK * CALM_TICKS) {
            self.advance_clock();
        }
        match input {
            Input::Timeout => self.advance_clock(),
            Input::Propose { handle, command } => self.propose(handle, command),
            Input::Message { from, message } => self.receive(from, message),
            Input::Persisted(token) => self.on_persisted(token),
            Input::PeerConnected(node) => self.on_peer_connected(node),
            Input::PeerLost(node) => self.on_peer_lost(node),
            Input::VoterAddresses(voters) => self.addresses.learn(voters, &self.members),
            Input::AddLearner { voter, node } => self.add_learner(voter, node),
            Input::ReplaceVoters { promote, remove } => {
                self.propose_change(VoterChange::Replace { promote, remove });
            }
            Input::TransferLeadership(successor) => self.transfer_leadership_to(successor),
            Input::StepAside => self.step_aside(),
            Input::SnapshotReady { index, data } => self.on_snapshot_ready(index, data),
            Input::SnapshotFetched { index, data } => self.on_snapshot_fetched(index, data),
            Input::SnapshotFailed { index } => self.on_snapshot_failed(index),
        }
        if !self.has_failed() {
            self.process_ready();
        }
    }

    /// Returns whether this is a follower whose election timeout is more than [`CALM_TICKS`] away.
    fn is_calm_follower(&self) -> bool {
        let raft = &self.raft.raft;
        raft.state == StateRole::Follower
            && raft.leader_id != INVALID_ID
            && raft.election_elapsed + (CALM_TICKS as usize) < ELECTION_TICKS
    }

    /// Advances the clock of raft-rs to the current time.
    fn advance_clock(&mut self) {
        let elapsed_ticks = self.now.since(self.last_tick).as_micros() / TICK.as_micros();
        let elapsed_ticks = u64::try_from(elapsed_ticks).unwrap_or(u64::MAX);
        if elapsed_ticks > TICKS_PER_WAKE_MAX {
            self.last_tick = self.now;
        } else {
            self.last_tick = self.last_tick.after(TICK.saturating_mul(elapsed_ticks as u32));
        }
        for _ in 0..elapsed_ticks.min(TICKS_PER_WAKE_MAX) {
            self.tick();
            self.process_ready();
        }
    }

    fn tick(&mut self) {
        // A voter with unsynced writes must not run for leader: raft-rs assumes that the log of a
        // sole voter is durable when it wins.
        if !self.is_raft_leader() && !self.outbox.is_empty() {
            return;
        }
        // The timeout of raft-rs is fixed, so its count is held back. Heartbeats have their own.
        if !self.backoff.tick(self.now) {
            let elapsed = &mut self.raft.raft.election_elapsed;
            *elapsed = elapsed.saturating_sub(1);
        }
        let term = self.raft.raft.term;
        let has_expired = self.raft.tick() && !self.is_raft_leader();
        if has_expired {
            self.election.count_attempt();
            self.backoff.on_expiry(term);
        }
        self.election.apply_to(&mut self.raft);
        self.expire_snapshot_offers();
        self.transfer_leadership_if_leaving();
    }

    pub(super) fn update_role(&mut self) {
        let role = self.current_role();
        if role != self.role {
            self.role = role;
            self.push(Output::Role(role));
        }
    }

    fn current_role(&self) -> VoterRole {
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
        self.catch_panic(|voter| voter.dispatch(input));
    }

    fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    fn poll_timeout(&self) -> Option<Instant> {
        // A leader acts only on ticks with a heartbeat.
        let ticks = match () {
            () if self.is_raft_leader() => HEARTBEAT_TICKS as u32,
            () if self.is_calm_follower() => CALM_TICKS,
            () => 1,
        };
        (!self.has_failed()).then(|| self.last_tick.after(TICK * ticks))
    }

    fn check(&self) {
        let is_consistent = self.members.voters.is_empty() || self.members.is_consistent();
        assertion::invariant(is_consistent, || {
            format!("the voters are inconsistent: {:?}", self.members)
        });
    }
}

/// Creates the raft-rs node. raft-rs panics if the stored state is inconsistent, and this function
/// turns that panic into an error.
fn new_raw_node(
    config: &VoterConfig,
    id: VoterId,
    log: LogStore,
) -> Result<RawNode<LogStore>, RestoreError> {
    if id == VoterId(0) {
        return Err(RestoreError::Refused("a voter's id is not 0".to_owned()));
    }
    let raft_config = config.to_raft(id, log.snapshot_index().0);
    let result = catch_unwind(AssertUnwindSafe(|| {
        RawNode::new(&raft_config, log, &Logger::root(Discard, o!()))
    }));
    match result {
        Ok(node) => node.map_err(|error: RaftError| RestoreError::Refused(error.to_string())),
        Err(panic) => Err(RestoreError::Refused(panic_text(panic.as_ref()))),
    }
}

fn panic_text(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()))
        .unwrap_or_else(|| "a panic without words".to_owned())
}
