//! Messages between voters, in a format of our own, and their conversion to and from raft-rs.
//!
//! Messages that a voter must never accept from another one (proposals, read requests, internal
//! messages of raft-rs) have no representation here, so that no peer can send them.

use serde::{Deserialize, Serialize};

use super::config::{APPEND_ENTRIES_MAX, SNAPSHOT_BYTES_MAX};
use super::entry::{LogEntry, UnreadableEntry};
use super::raft_types::{CAMPAIGN_TRANSFER, MessageType, RaftMessage, RaftSnapshot};
use super::voter_set::VoterSet;
use baton_base::codec;
use baton_base::id::{ChunkHash, LogIndex, Term, VoterId};
use baton_base::limits::CONTROL_FRAME_BYTES_MAX;

/// Message from one voter to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoterMessage {
    /// Sending voter. Accepted only from the node on which that voter lives.
    pub from: VoterId,
    /// Receiving voter.
    pub to: VoterId,
    /// Session of the sender with this receiver. Grows with each connection and each restart.
    pub session: u64,
    /// Number in the session. Late messages are dropped.
    pub number: u64,
    pub(super) term: u64,
    pub(super) body: MessageBody,
}

/// Index of a log entry and its term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LogPosition {
    pub index: u64,
    pub term: u64,
}

/// Metadata of a snapshot. The bytes travel separately, like any other content.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotMeta {
    /// Last entry in the snapshot.
    pub index: LogIndex,
    /// Term of that entry.
    pub term: Term,
    /// Membership at that entry.
    pub members: VoterSet,
    /// BLAKE3 hash of the snapshot's bytes.
    pub hash: ChunkHash,
    /// Length in bytes.
    pub length: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum MessageBody {
    Append {
        previous_entry: LogPosition,
        commit: u64,
        entries: Vec<LogEntry>,
    },
    Appended {
        index: u64,
        commit: u64,
    },
    AppendRejected {
        index: u64,
        hint: LogPosition,
        commit: u64,
    },
    RequestVote {
        /// Whether this is a Raft pre-vote, which does not change any term.
        pre_vote: bool,
        /// Whether the election results from a leadership transfer.
        transfer: bool,
        last_entry: LogPosition,
        commit: LogPosition,
    },
    Vote {
        /// Whether this responds to a Raft pre-vote.
        pre_vote: bool,
        granted: bool,
        commit: LogPosition,
    },
    Heartbeat {
        commit: u64,
    },
    HeartbeatReply {
        commit: u64,
    },
    Snapshot(SnapshotMeta),
    /// The offered snapshot could not be fetched. Asks for another offer.
    SnapshotLost,
    /// Tells the receiver to start an election at once, in a leadership transfer.
    TimeoutNow,
}

impl MessageBody {
    /// Returns whether a follower, a candidate or a leader gives up for lack of such a message.
    pub(super) fn is_awaited_by_timeout(&self) -> bool {
        matches!(
            self,
            Self::Append { .. }
                | Self::Appended { .. }
                | Self::Heartbeat { .. }
                | Self::HeartbeatReply { .. }
                | Self::Vote { pre_vote: false, .. }
        )
    }
}

/// Promise in a message, which must be on the sender's disk before the message is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoterPromise {
    /// The sender has the log up to this index.
    HasLog(LogIndex),
    /// The sender has voted for this voter in this term, and for no other.
    Voted(VoterId),
}

impl VoterMessage {
    pub fn term(&self) -> Term {
        Term(self.term)
    }

    pub fn promise(&self) -> Option<VoterPromise> {
        match &self.body {
            MessageBody::Appended { index, .. } => Some(VoterPromise::HasLog(LogIndex(*index))),
            MessageBody::Vote { pre_vote: false, granted: true, .. } => {
                Some(VoterPromise::Voted(self.to))
            }
            MessageBody::RequestVote { pre_vote: false, .. } => {
                Some(VoterPromise::Voted(self.from))
            }
            _ => None,
        }
    }

    /// Returns whether the message is within the size limits for peers.
    pub(super) fn is_within_limits(&self) -> bool {
        match &self.body {
            MessageBody::Append { entries, .. } => {
                let bytes: usize = entries.iter().map(LogEntry::command_bytes).sum();
                entries.len() <= APPEND_ENTRIES_MAX
                    && bytes <= CONTROL_FRAME_BYTES_MAX
                    && entries.iter().all(LogEntry::is_within_limits)
            }
            MessageBody::Snapshot(meta) => meta.length <= SNAPSHOT_BYTES_MAX,
            _ => true,
        }
    }

    /// Returns whether the parts are consistent, so that arithmetic on them in raft-rs is safe.
    pub(super) fn is_consistent(&self) -> bool {
        match &self.body {
            MessageBody::Append { previous_entry: previous, entries, .. } => {
                let is_in_sequence = |(offset, entry): (u64, &LogEntry)| {
                    Some(entry.index.0) == previous.index.checked_add(offset)
                        && entry.term <= self.term
                };
                (1..).zip(entries).all(is_in_sequence)
            }
            MessageBody::Snapshot(meta) => meta.index > LogIndex(0) && meta.members.is_consistent(),
            _ => true,
        }
    }

    /// Converts to a message of raft-rs; `None` if it has no equivalent.
    pub(super) fn to_raft(&self) -> Result<Option<RaftMessage>, UnreadableEntry> {
        let (from, to, term) = (self.from.0, self.to.0, self.term);
        let mut raft_message = RaftMessage { from, to, term, ..RaftMessage::default() };
        let kind = match &self.body {
            MessageBody::Append { previous_entry: previous, commit, entries } => {
                raft_message.index = previous.index;
                raft_message.log_term = previous.term;
                raft_message.commit = *commit;
                let entries: Result<Vec<_>, _> = entries.iter().map(LogEntry::to_raft).collect();
                raft_message.set_entries(entries?.into());
                MessageType::MsgAppend
            }
            MessageBody::Appended { index, commit } => {
                raft_message.index = *index;
                raft_message.commit = *commit;
                MessageType::MsgAppendResponse
            }
            MessageBody::AppendRejected { index, hint, commit } => {
                raft_message.index = *index;
                raft_message.reject = true;
                raft_message.reject_hint = hint.index;
                raft_message.log_term = hint.term;
                raft_message.commit = *commit;
                MessageType::MsgAppendResponse
            }
            MessageBody::RequestVote { pre_vote: trial, transfer, last_entry: last, commit } => {
                raft_message.index = last.index;
                raft_message.log_term = last.term;
                raft_message.commit = commit.index;
                raft_message.commit_term = commit.term;
                if *transfer {
                    raft_message.context = CAMPAIGN_TRANSFER.into();
                }
                if *trial { MessageType::MsgRequestPreVote } else { MessageType::MsgRequestVote }
            }
            MessageBody::Vote { pre_vote: true, granted, commit } => {
                set_vote(&mut raft_message, *granted, *commit);
                MessageType::MsgRequestPreVoteResponse
            }
            MessageBody::Vote { pre_vote: false, granted, commit } => {
                set_vote(&mut raft_message, *granted, *commit);
                MessageType::MsgRequestVoteResponse
            }
            MessageBody::Heartbeat { commit } => {
                raft_message.commit = *commit;
                MessageType::MsgHeartbeat
            }
            MessageBody::HeartbeatReply { commit } => {
                raft_message.commit = *commit;
                MessageType::MsgHeartbeatResponse
            }
            MessageBody::Snapshot(meta) => {
                raft_message.set_snapshot(meta.to_raft());
                MessageType::MsgSnapshot
            }
            MessageBody::TimeoutNow => MessageType::MsgTimeoutNow,
            MessageBody::SnapshotLost => return Ok(None),
        };
        raft_message.set_msg_type(kind);
        Ok(Some(raft_message))
    }
}

impl MessageBody {
    /// Converts a message of raft-rs; `None` for kinds that are never sent to another voter.
    pub(super) fn from_raft(raft_message: &RaftMessage) -> Option<Self> {
        let commit = LogPosition { index: raft_message.commit, term: raft_message.commit_term };
        let position = LogPosition { index: raft_message.index, term: raft_message.log_term };
        let kind = raft_message.get_msg_type();
        Some(match kind {
            MessageType::MsgAppend => Self::Append {
                previous_entry: position,
                commit: raft_message.commit,
                entries: raft_message
                    .entries
                    .iter()
                    .map(LogEntry::from_raft)
                    .collect::<Result<_, _>>()
                    .ok()?,
            },
            MessageType::MsgAppendResponse if raft_message.reject => Self::AppendRejected {
                index: raft_message.index,
                hint: LogPosition { index: raft_message.reject_hint, term: raft_message.log_term },
                commit: raft_message.commit,
            },
            MessageType::MsgAppendResponse => {
                Self::Appended { index: raft_message.index, commit: raft_message.commit }
            }
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => Self::RequestVote {
                pre_vote: kind == MessageType::MsgRequestPreVote,
                transfer: raft_message.context == CAMPAIGN_TRANSFER,
                last_entry: position,
                commit,
            },
            MessageType::MsgRequestVoteResponse | MessageType::MsgRequestPreVoteResponse => {
                let pre_vote = kind == MessageType::MsgRequestPreVoteResponse;
                Self::Vote { pre_vote, granted: !raft_message.reject, commit }
            }
            MessageType::MsgHeartbeat => Self::Heartbeat { commit: raft_message.commit },
            MessageType::MsgHeartbeatResponse => {
                Self::HeartbeatReply { commit: raft_message.commit }
            }
            MessageType::MsgSnapshot => {
                Self::Snapshot(SnapshotMeta::from_raft(raft_message.get_snapshot())?)
            }
            MessageType::MsgTimeoutNow => Self::TimeoutNow,
            _ => return None,
        })
    }
}

fn set_vote(raft_message: &mut RaftMessage, granted: bool, commit: LogPosition) {
    raft_message.reject = !granted;
    raft_message.commit = commit.index;
    raft_message.commit_term = commit.term;
}

impl SnapshotMeta {
    /// Converts to a raft-rs snapshot, whose data is this metadata, not the snapshot's bytes.
    pub(super) fn to_raft(&self) -> RaftSnapshot {
        let mut raft_snapshot =
            RaftSnapshot { data: codec::encode(self).into(), ..RaftSnapshot::default() };
        let meta = raft_snapshot.mut_metadata();
        meta.index = self.index.0;
        meta.term = self.term.0;
        meta.set_conf_state(self.members.to_raft());
        raft_snapshot
    }

    pub(super) fn from_raft(raft_snapshot: &RaftSnapshot) -> Option<Self> {
        codec::decode(&raft_snapshot.data).ok()
    }

    /// Returns whether `data` has this length and hash.
    pub(super) fn matches(&self, data: &[u8]) -> bool {
        data.len() as u64 == self.length && blake3::hash(data).as_bytes() == &self.hash.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_round_trip_through_raft_rs() {
        let position = LogPosition { index: 7, term: 2 };
        let bodies = [
            MessageBody::Append { previous_entry: position, commit: 6, entries: vec![] },
            MessageBody::Appended { index: 7, commit: 6 },
            MessageBody::AppendRejected { index: 9, hint: position, commit: 6 },
            MessageBody::RequestVote {
                pre_vote: true,
                transfer: false,
                last_entry: position,
                commit: position,
            },
            MessageBody::RequestVote {
                pre_vote: false,
                transfer: true,
                last_entry: position,
                commit: position,
            },
            MessageBody::Vote { pre_vote: true, granted: false, commit: position },
            MessageBody::Vote { pre_vote: false, granted: true, commit: position },
            MessageBody::Heartbeat { commit: 6 },
            MessageBody::HeartbeatReply { commit: 6 },
            MessageBody::TimeoutNow,
        ];
        let (from, to) = (VoterId(1), VoterId(2));
        for body in bodies {
            let message = VoterMessage { from, to, session: 4, number: 5, term: 3, body };
            let raft = message.to_raft().unwrap().unwrap();
            assert_eq!((raft.from, raft.to, raft.term), (1, 2, 3));
            assert_eq!(MessageBody::from_raft(&raft), Some(message.body));
        }
    }
}
