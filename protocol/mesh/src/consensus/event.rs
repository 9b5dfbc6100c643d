//! Inputs and outputs of the [`Voter`](super::Voter) state machine.
//!
//! The owner is the code that drives the voter and applies its committed entries.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::message::VoterMessage;
use super::voter_set::{VoterChangeError, VoterSet};
use baton_base::disk::{WriteBatch, WriteToken};
use baton_base::id::{ChunkHash, LogIndex, NodeId, Term, VoterId};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// The time returned by [`poll_timeout`](baton_base::machine::Machine::poll_timeout) has come.
    Timeout,
    /// Appends a command to the log. Answered by [`Output::Committed`] or [`Output::Rejected`].
    Propose {
        /// Handle chosen by the caller, repeated in the resulting output.
        handle: u64,
        /// Bytes of the command: not empty, at most `COMMAND_BYTES_MAX`.
        command: Vec<u8>,
    },
    /// A message arrived from an authenticated node.
    Message { from: NodeId, message: VoterMessage },
    /// A batch is durable, and so are all batches before it.
    Persisted(WriteToken),
    /// A connection to this node opened, which begins a new session.
    PeerConnected(NodeId),
    /// The connection to this node was lost, perhaps with messages in it.
    PeerLost(NodeId),
    /// The node of each voter, according to the roster in the cluster state. A voter that is new or
    /// was offline has no other way to learn the ids of the other voters.
    VoterAddresses(BTreeMap<VoterId, NodeId>),
    /// Adds this node as a learner, under an id that no voter has ever had.
    AddLearner { voter: VoterId, node: NodeId },
    /// Promotes learners to voters and removes members, in one joint step.
    ReplaceVoters {
        /// Learners to promote.
        promote: Vec<VoterId>,
        /// Voters or learners to remove.
        remove: Vec<VoterId>,
    },
    /// Passes the leadership to this voter.
    TransferLeadership(VoterId),
    /// This node cannot write. If it leads, it passes the leadership to a voter that can.
    StepAside,
    /// Response to [`Output::CreateSnapshot`].
    SnapshotReady {
        /// Index from the request.
        index: LogIndex,
        /// State machine right after that entry.
        data: Vec<u8>,
    },
    /// Response to [`Output::FetchSnapshot`].
    SnapshotFetched {
        /// Index from the request.
        index: LogIndex,
        /// Snapshot bytes, not verified yet.
        data: Vec<u8>,
    },
    /// The bytes requested by [`Output::FetchSnapshot`] could not be fetched.
    SnapshotFailed {
        /// Index from the request.
        index: LogIndex,
    },
}

/// Output of a voter, to be carried out in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Writes a batch. [`Input::Persisted`] confirms it once it is durable. Batches are written in
    /// order.
    Persist(WriteBatch),
    /// Sends a message. Everything that it depends on is durable.
    Send {
        /// Node on which the receiving voter lives.
        to: NodeId,
        message: VoterMessage,
    },
    /// Next committed entry of the log, in order and once per start of the voter.
    Committed {
        index: LogIndex,
        entry: CommittedEntry,
        /// Handle of the proposal, if the entry was proposed here.
        handle: Option<u64>,
    },
    /// The proposal is not in the log, or its outcome is unknown here.
    Rejected {
        /// The caller's handle.
        handle: u64,
        reason: ProposalRejection,
        /// Node of the current leader, if known.
        leader: Option<NodeId>,
    },
    /// The membership change was not proposed. A successful proposal has no output of its own: the
    /// change takes effect once [`Output::Committed`] delivers its entry.
    ChangeRejected(VoterChangeError),
    /// Requests a snapshot of the state machine right after this entry, which is the last one
    /// delivered. A state machine that has already received later entries another way does not
    /// respond, and gets a new request later.
    CreateSnapshot {
        /// Index of the entry.
        at: LogIndex,
    },
    /// Fetches the latest snapshot of another node.
    FetchSnapshot {
        /// Node that has the snapshot.
        from: NodeId,
        /// Last entry in the snapshot.
        index: LogIndex,
        /// BLAKE3 hash of the bytes.
        hash: ChunkHash,
        /// Number of bytes.
        length: u64,
    },
    /// Replaces the state of the state machine by a snapshot.
    InstallSnapshot {
        /// Last entry in the snapshot.
        index: LogIndex,
        /// Membership at that entry.
        members: VoterSet,
        /// Bytes that the state machine produced.
        snapshot: Arc<[u8]>,
    },
    /// The role has changed.
    Role(VoterRole),
    /// An unknown voter sent a message. If the roster lists that voter, the owner responds with
    /// [`Input::VoterAddresses`].
    UnknownVoter {
        /// Voter named as the sender.
        voter: VoterId,
        node: NodeId,
    },
    /// The voter has hit an unrecoverable error and has stopped. The node goes on without it.
    Failed(String),
}

/// Content of a committed entry.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum CommittedEntry {
    /// Command, as it was proposed.
    Command(#[serde(with = "baton_base::codec::entry_frame")] Vec<u8>),
    /// Membership from this entry on.
    Voters(VoterSet),
    /// Empty entry: the first one of a new leader.
    Nothing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoterRole {
    /// Leader that has delivered all entries committed before its term.
    Leader { term: Term },
    /// Follower. Learners and removed voters have this role too.
    Follower {
        /// Node of the leader, if known.
        leader: Option<NodeId>,
    },
    /// Candidate, or elected leader that does not know yet what was committed before its term.
    Candidate,
}

/// Why a proposal is not in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposalRejection {
    /// Only the leader accepts proposals.
    #[error("this voter is not the leader")]
    NotLeader,
    /// Too much is in progress, or leadership is being transferred.
    #[error("too much is under way; try again")]
    Busy,
    /// The command is empty or too large.
    #[error("a command has 1 to {} bytes", baton_base::limits::COMMAND_BYTES_MAX)]
    Size,
    /// An entry of another leader replaced the proposal.
    #[error("another leader's entry took its place")]
    Overwritten,
    /// A snapshot covers the index of the proposal, so its outcome is not visible here.
    #[error("its outcome is not known here")]
    Unknown,
}

/// Why a message was dropped. Each reason has a counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DropReason {
    /// The voter named as the sender is unknown.
    UnknownSender,
    /// The sending voter lives on another node.
    Forged,
    /// The message is for another voter.
    WrongRecipient,
    /// The message is too large.
    Oversize,
    /// The parts of the message are inconsistent.
    Inconsistent,
    /// The message is older than one before it.
    Stale,
    /// A snapshot is being installed, or too much is waiting for the disk.
    Busy,
    /// Snapshot data that was not requested, or that does not match the request.
    Unrequested,
    /// The node of the receiving voter is unknown.
    NoAddress,
}

/// Replication progress of a member, as the leader knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicationProgress {
    /// Last entry that the member is known to have on disk.
    pub matched: LogIndex,
    /// Whether the member sent a message within [`ACTIVITY_TIMEOUT`](super::ACTIVITY_TIMEOUT).
    pub recently_active: bool,
    /// Whether the member is the leader itself.
    pub is_leader: bool,
}
