//! Keeps a node's copy of the cluster state ([`ClusterState`]) up to date with the log.
//!
//! A voter gets committed entries from the consensus. Every other node is a follower: the leader
//! pushes new entries to the followers, and a follower pulls missed entries from a voter. The
//! caller must drop entries from any other node, because a forged entry could change anything.
//!
//! A level is a version of the formats and of the rules for applying the log.

mod push;
mod snapshot_transfer;

use core::time::Duration;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::state::{ReplicatedState, Transition};
use baton_base::id::{ChunkHash, LogIndex, NodeId};
use baton_base::level::Level;
use baton_base::limits::{ENTRIES_PER_FRAME, LOG_TAIL_BYTES};
use baton_base::machine::Machine;
use baton_base::mutant::{self, Mutant};
use baton_base::time::{Instant, earliest};
use baton_base::{assertion, codec};
use baton_mesh::consensus::CommittedEntry;
use baton_mesh::membership::Roster;
use baton_rollout::log::apply::AppliedEntry;
use baton_rollout::log::event::ClusterEvent;
use baton_rollout::log::signed_command::VerifiedCommand;
use baton_rollout::state::ClusterState;

use push::PushQueue;
use snapshot_transfer::{Download, OfferedSnapshot};

/// Maximum size of the entries in one frame, in bytes. Keeps the frame under the limit for control
/// frames.
const ENTRY_BYTES_PER_FRAME: usize = 512 * 1024;

/// Timeout of a request. After it, another neighbor is asked.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum delay before applied entries are written to disk, and the additional delay for each MiB
/// of state, as every write contains the whole state. Entries lost in a crash can be fetched from
/// the mesh.
const PERSIST_DELAY: Duration = Duration::from_secs(5);
const PERSIST_DELAY_PER_MIB: Duration = Duration::from_secs(5);

/// Replaces [`PERSIST_DELAY`] after a change of the members or voters. A node that restarts without
/// that change does not know which nodes to trust.
const MEMBERS_PERSIST_DELAY: Duration = Duration::from_millis(100);

/// Message between two replicas.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum LogMessage {
    /// Requests the entries after a log index.
    Pull {
        /// Last entry that the sender has.
        after: LogIndex,
    },
    /// Committed entries, in order.
    Entries {
        /// Log index of the first entry.
        first: LogIndex,
        entries: Vec<CommittedEntry>,
    },
    /// The requested entries are no longer kept; this snapshot is available instead.
    Snapshot {
        /// Log index of the snapshot.
        index: LogIndex,
        /// BLAKE3 hash of the snapshot.
        hash: ChunkHash,
        /// Length of the snapshot, in bytes.
        length: u64,
    },
    /// Requests a piece of a snapshot.
    PullPiece {
        hash: ChunkHash,
        /// Position of the first requested byte.
        offset: u64,
    },
    /// Piece of a snapshot; empty if the sender no longer has that snapshot.
    Piece {
        hash: ChunkHash,
        /// Position of the first byte.
        offset: u64,
        #[serde(with = "serde_bytes")]
        bytes: Vec<u8>,
    },
}

impl LogMessage {
    /// Returns whether the message has entries whose authors every node can check. Changes of the
    /// voters carry no signature.
    pub(crate) fn has_only_signed_entries(&self) -> bool {
        let Self::Entries { entries, .. } = self else { return false };
        entries.iter().all(|entry| !matches!(entry, CommittedEntry::Voters(_)))
    }

    /// Returns whether the message can change the state of its receiver, so that only a voter may
    /// send it. A `Piece` is accepted only from the node that was asked for it.
    pub(crate) fn changes_state(&self) -> bool {
        matches!(self, Self::Entries { .. } | Self::Snapshot { .. })
    }
}

/// Event that a replica handles.
#[derive(Clone, Debug)]
pub enum Input {
    /// The time of `poll_timeout` was reached.
    Timeout,
    /// The consensus has committed an entry.
    Committed(LogIndex, CommittedEntry),
    /// The consensus wants this state to be installed.
    Install(LogIndex, Arc<[u8]>),
    /// The consensus needs a snapshot that another node has.
    Fetch {
        /// Node that has the snapshot.
        from: NodeId,
        index: LogIndex,
        /// BLAKE3 hash of the snapshot.
        hash: ChunkHash,
        /// Length of the snapshot, in bytes.
        length: u64,
    },
    /// The log of a neighbor is ahead of this one.
    Ahead(NodeId, LogIndex),
    /// Fetches the state of a neighbor, to compare it with this migrated one.
    Compare(NodeId),
    /// A neighbor sent a message.
    Message(NodeId, LogMessage),
    /// A neighbor disconnected.
    Down(NodeId),
    /// Sets whether this node pushes new entries to its neighbors, as a leader does.
    Lead(bool),
}

/// Action that a replica requests.
#[derive(Clone, Debug, PartialEq)]
pub enum Output {
    /// An entry was applied.
    Applied(Arc<AppliedEntry>),
    /// The entry at this index is of a level that this node does not understand. Neither it nor a
    /// later one is applied.
    Stopped(LogIndex, Level),
    /// The whole state was replaced by a snapshot.
    Replaced,
    /// Send this message to a neighbor.
    Send(NodeId, LogMessage),
    /// Send this message to a node, if it is a neighbor and a follower.
    SendIfFollower(NodeId, LogMessage),
    /// Spread these entries to all followers. The index is that of the first.
    Push(LogIndex, Vec<CommittedEntry>),
    /// Write this state to disk when convenient.
    Persist(Arc<[u8]>),
    /// Snapshot that the consensus needed; `None` if it could not be fetched.
    Fetched(LogIndex, Option<Vec<u8>>),
}

/// Copy of the replicated state on one node.
#[derive(Debug, Default)]
pub struct Replica {
    state: Arc<ReplicatedState>,
    /// Most recent entries, kept for followers.
    tail: VecDeque<(LogIndex, Arc<CommittedEntry>)>,
    tail_max: usize,
    tail_bytes: usize,
    /// Snapshot that other nodes may fetch.
    offered_snapshot: Option<OfferedSnapshot>,
    /// Node that was asked for entries, and the deadline for its response.
    pending_pull: Option<(NodeId, Instant)>,
    download: Option<Download>,
    /// Nodes whose states were no newer than this migrated one, or have replaced it.
    compared: BTreeSet<NodeId>,
    push_queue: PushQueue,
    is_leader: bool,
    stopped_at: Option<(LogIndex, Level)>,
    is_dirty: bool,
    persist_at: Option<Instant>,
    /// Additional delay before the next write, in proportion to the size of the last one.
    persist_backoff: Duration,
    outputs: VecDeque<Output>,
}

impl Replica {
    /// Creates a replica that continues from the state last written to disk. It keeps `tail_max`
    /// entries for followers.
    pub fn new(state: Arc<ReplicatedState>, tail_max: usize) -> Self {
        Self { state, tail_max, ..Self::default() }
    }

    /// Returns the replicated state, as far as this node has applied the log.
    pub fn cluster(&self) -> &ClusterState {
        self.state.cluster()
    }

    /// Returns the members in the replicated state.
    pub fn roster(&self) -> &Arc<Roster> {
        self.state.roster()
    }

    /// Returns the entries after a log index, as far as they are kept for followers.
    pub fn entries_after(
        &self,
        after: LogIndex,
    ) -> impl Iterator<Item = &(LogIndex, Arc<CommittedEntry>)> {
        let start_position = self.tail.partition_point(|(index, _)| *index <= after);
        self.tail.range(start_position..)
    }

    fn apply(&mut self, now: Instant, index: LogIndex, entry: CommittedEntry) {
        if index != self.cluster().applied().next() || self.cluster().awaits_new_log() {
            return; // already applied, after a gap that a pull will fill, or of another history
        }
        if let CommittedEntry::Command(command) = &entry
            && (self.stop_if_unreadable(index, command)
                || self.stop_if_founded_too_low(index, command))
        {
            return;
        }
        let transition = ReplicatedState::apply(core::mem::take(&mut self.state), entry);
        let Transition { entry, applied, state } = transition;
        self.state = state;
        if self.is_leader {
            let member_count = self.state.cluster().members().len();
            self.push_queue.add(now, Arc::clone(&entry), &applied, member_count);
        }
        let changes_members = matches!(*entry, CommittedEntry::Voters(_))
            || applied
                .outcome
                .as_ref()
                .is_ok_and(|events| events.contains(&ClusterEvent::RosterChanged));
        self.schedule_persist(
            now,
            if changes_members { MEMBERS_PERSIST_DELAY } else { PERSIST_DELAY },
        );
        self.append_to_tail(index, entry);
        self.outputs.push_back(Output::Applied(applied));
    }

    /// Returns the entry at which this node has stopped, because it cannot read it, and the level
    /// of that entry.
    pub fn stopped_at(&self) -> Option<(LogIndex, Level)> {
        self.stopped_at.filter(|(index, _)| *index > self.cluster().applied())
    }

    /// Stops the replica at an entry or a snapshot of a higher level. A node that skipped it would
    /// diverge from the mesh forever.
    fn stop_if_unreadable(&mut self, index: LogIndex, frame: &[u8]) -> bool {
        let level = Level::for_frame(frame);
        if level <= codec::readable_level() || mutant::active(Mutant::UnknownEntrySkipped) {
            return false;
        }
        self.stop(index, level);
        true
    }

    /// Stops a replica without a state at the start of a log whose rules it does not have.
    fn stop_if_founded_too_low(&mut self, index: LogIndex, command: &[u8]) -> bool {
        let first_command = self.cluster().mesh().is_none().then(|| VerifiedCommand::read(command));
        let level = first_command.and_then(|it| it.ok()?.command.new_level());
        level
            .filter(|level| *level < Level::PREVIOUS)
            .map(|level| self.stop(index, level))
            .is_some()
    }

    fn stop(&mut self, index: LogIndex, level: Level) {
        if self.stopped_at().is_none() {
            self.stopped_at = Some((index, level));
            self.outputs.push_back(Output::Stopped(index, level));
        }
    }

    /// Returns whether this migrated state is at least as new as that of `node`.
    pub fn has_compared(&self, node: NodeId) -> bool {
        self.compared.contains(&node)
    }

    fn append_to_tail(&mut self, index: LogIndex, entry: Arc<CommittedEntry>) {
        self.tail_bytes += entry_size(&entry);
        self.tail.push_back((index, entry));
        while self.tail.len() > self.tail_max || self.tail_bytes > LOG_TAIL_BYTES {
            let Some((_, oldest)) = self.tail.pop_front() else { return };
            self.tail_bytes -= entry_size(&oldest);
        }
    }

    fn install(&mut self, now: Instant, index: LogIndex, bytes: &[u8]) {
        if self.stop_if_unreadable(index, bytes) {
            return;
        }
        let Ok(cluster) = codec::decode_large::<ClusterState>(bytes) else { return };
        // A voter that has lost its log must not count as one that has compared it.
        let is_borrowed = cluster.awaits_new_log() && self.cluster().mesh().is_none();
        if is_borrowed || cluster.recency() <= self.cluster().recency() {
            return;
        }
        if cluster.needs_migration() {
            return self.stop(index, cluster.level());
        }
        self.state = Arc::new(cluster.into());
        self.tail.clear();
        self.tail_bytes = 0;
        self.push_queue.clear();
        self.schedule_persist(now, MEMBERS_PERSIST_DELAY);
        self.outputs.push_back(Output::Replaced);
    }

    /// Repeats the last [`Output::Persist`] after a while, with the state of that time.
    pub fn persist_later(&mut self, now: Instant) {
        self.schedule_persist(now, PERSIST_DELAY);
    }

    fn schedule_persist(&mut self, now: Instant, delay: Duration) {
        self.is_dirty = true;
        self.persist_at = earliest(self.persist_at, Some(now.after(delay + self.persist_backoff)));
    }

    fn pull(&mut self, now: Instant, from: NodeId) {
        let is_pull_pending = self.pending_pull.is_some_and(|(_, deadline)| now < deadline);
        if is_pull_pending || self.download.is_some() || self.stopped_at().is_some() {
            return;
        }
        self.pending_pull = Some((from, now.after(RESPONSE_TIMEOUT)));
        self.outputs
            .push_back(Output::Send(from, LogMessage::Pull { after: self.last_shared_index() }));
    }

    /// Returns the last entry up to which this state is that of the mesh. A migrated state shares
    /// none, and so is sent a snapshot.
    fn last_shared_index(&self) -> LogIndex {
        if self.cluster().awaits_new_log() { LogIndex(0) } else { self.cluster().applied() }
    }

    fn handle_message(&mut self, now: Instant, from: NodeId, message: LogMessage) {
        match message {
            LogMessage::Pull { after } => self.serve_entries(from, after),
            LogMessage::Entries { .. } if self.cluster().awaits_new_log() => {}
            LogMessage::Entries { first, entries } => {
                self.handle_entries(now, from, first, entries)
            }
            LogMessage::Snapshot { index, hash, length } => {
                if self.pending_pull.take().is_some_and(|(asked_node, _)| asked_node == from)
                    && index > self.last_shared_index()
                {
                    self.start_download(now, from, index, hash, length, false);
                }
            }
            LogMessage::PullPiece { hash, offset } => self.serve_piece(from, hash, offset),
            LogMessage::Piece { hash, offset, bytes } => {
                self.handle_piece(now, from, hash, offset, &bytes);
            }
        }
    }

    fn handle_entries(
        &mut self,
        now: Instant,
        from: NodeId,
        first_index: LogIndex,
        entries: Vec<CommittedEntry>,
    ) {
        let was_requested = self.pending_pull.is_some_and(|(asked_node, _)| asked_node == from);
        let is_full_frame = entries.len() >= ENTRIES_PER_FRAME;
        let has_gap = first_index > self.cluster().applied().next();
        // No real log reaches an index that overflows: ignore the rest.
        for (offset, entry) in (0..).zip(entries) {
            let Some(index) = first_index.0.checked_add(offset) else { break };
            self.apply(now, LogIndex(index), entry);
        }
        if was_requested {
            self.pending_pull = None;
        }
        if has_gap || (was_requested && is_full_frame) {
            self.pull(now, from);
        }
    }

    fn serve_entries(&mut self, to: NodeId, after: LogIndex) {
        if after >= self.cluster().applied() {
            let (first, entries) = (after.next(), Vec::new());
            return self
                .outputs
                .push_back(Output::Send(to, LogMessage::Entries { first, entries }));
        }
        let is_in_tail = self.tail.front().is_some_and(|(first, _)| *first <= after.next());
        let message = if is_in_tail {
            let requested = self.tail.iter().skip_while(|(index, _)| *index <= after);
            let entries = first_that_fit(requested.map(|(_, entry)| entry.as_ref()));
            LogMessage::Entries { first: after.next(), entries }
        } else {
            let (index, hash, bytes) = self.snapshot();
            LogMessage::Snapshot { index, hash, length: bytes.len() as u64 }
        };
        self.outputs.push_back(Output::Send(to, message));
    }

    fn persist_if_due(&mut self, now: Instant) {
        if self.is_dirty && self.persist_at.is_some_and(|at| at <= now) {
            self.is_dirty = false;
            self.persist_at = None;
            let bytes = Arc::clone(&self.state.snapshot().1);
            let mib = u32::try_from(bytes.len() >> 20).unwrap_or(u32::MAX);
            self.persist_backoff = PERSIST_DELAY_PER_MIB.saturating_mul(mib);
            self.outputs.push_back(Output::Persist(bytes));
        }
    }
}

/// Returns the first of these entries, as many as fit into one frame.
fn first_that_fit<'a>(entries: impl Iterator<Item = &'a CommittedEntry>) -> Vec<CommittedEntry> {
    let mut bytes = 0;
    let fits = |entry: &&CommittedEntry| {
        bytes += entry_size(entry);
        bytes <= ENTRY_BYTES_PER_FRAME
    };
    entries.take(ENTRIES_PER_FRAME).take_while(fits).cloned().collect()
}

/// Returns the size of an entry in bytes, rounded up for entries without a command.
fn entry_size(entry: &CommittedEntry) -> usize {
    match entry {
        CommittedEntry::Command(command) => command.len(),
        CommittedEntry::Voters(_) | CommittedEntry::Nothing => 1024,
    }
}

impl Machine for Replica {
    type Input = Input;
    type Output = Output;

    fn handle(&mut self, now: Instant, input: Input) {
        match input {
            Input::Timeout => {
                if self.download.as_ref().is_some_and(|download| download.deadline <= now) {
                    self.drop_download();
                }
                self.pending_pull = self.pending_pull.filter(|(_, deadline)| now < *deadline);
            }
            Input::Committed(index, entry) => self.apply(now, index, entry),
            Input::Install(index, bytes) => self.install(now, index, &bytes),
            Input::Fetch { from, index, hash, length } => {
                self.start_download(now, from, index, hash, length, true);
            }
            Input::Ahead(node, index) if index > self.cluster().applied() => self.pull(now, node),
            Input::Ahead(..) => {}
            Input::Compare(node) => self.pull(now, node),
            Input::Message(from, message) => self.handle_message(now, from, message),
            Input::Down(node) => {
                self.pending_pull = self.pending_pull.filter(|(asked_node, _)| *asked_node != node);
                if self.download.as_ref().is_some_and(|download| download.from == node) {
                    self.drop_download();
                }
            }
            Input::Lead(is_leader) => {
                self.is_leader = is_leader;
                self.push_queue.clear();
            }
        }
        self.outputs.extend(self.push_queue.take(now, self.state.cluster().applied()));
        self.persist_if_due(now);
    }

    fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    fn poll_timeout(&self) -> Option<Instant> {
        let pull_deadline = self.pending_pull.map(|(_, deadline)| deadline);
        let download_deadline = self.download.as_ref().map(|download| download.deadline);
        [pull_deadline, download_deadline, self.persist_at, self.push_queue.due_at()]
            .into_iter()
            .fold(None, earliest)
    }

    fn check(&self) {
        let Some(((first, _), (last, _))) = self.tail.front().zip(self.tail.back()) else { return };
        let (applied, kept) = (self.cluster().applied(), self.tail.len() as u64);
        assertion::invariant(*last == applied && last.0 - first.0 + 1 == kept, || {
            format!("{kept} entries from {first} to {last} are kept at entry {applied}")
        });
    }
}
