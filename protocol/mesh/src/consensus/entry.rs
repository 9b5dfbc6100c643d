//! Log entries in baton's own format, as they are stored, sent and applied. With this format, the
//! parser of raft-rs never sees a byte that a peer chose.

use protobuf::Message as _;
use serde::{Deserialize, Serialize};

use super::raft_types::{EntryType, RaftEntry};
use super::voter_set::VoterChange;
use baton_base::codec;
use baton_base::id::LogIndex;
use baton_base::limits::COMMAND_BYTES_MAX;

/// Entry of the log, as it is stored and sent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEntry {
    pub(super) term: u64,
    pub(super) index: LogIndex,
    pub(super) body: EntryBody,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum EntryBody {
    /// First entry of a new leader, or a membership change that came too late.
    Nothing,
    Command(#[serde(with = "codec::entry_frame")] Vec<u8>),
    Change(VoterChange),
}

/// Entry of raft-rs that cannot be converted. Such an entry never comes from a peer, because peers
/// send [`LogEntry`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the entry at {0} cannot be read")]
pub(super) struct UnreadableEntry(pub LogIndex);

impl LogEntry {
    pub fn command(&self) -> Option<&[u8]> {
        match &self.body {
            EntryBody::Command(command) => Some(command),
            EntryBody::Nothing | EntryBody::Change(_) => None,
        }
    }

    pub(super) fn command_bytes(&self) -> usize {
        self.command().map_or(0, <[u8]>::len)
    }

    /// Returns whether a peer may send an entry of this size.
    pub(super) fn is_within_limits(&self) -> bool {
        self.command_bytes() <= COMMAND_BYTES_MAX
    }

    pub(super) fn to_raft(&self) -> Result<RaftEntry, UnreadableEntry> {
        let (term, index) = (self.term, self.index.0);
        let mut entry = RaftEntry { term, index, ..RaftEntry::default() };
        match &self.body {
            EntryBody::Nothing => {}
            EntryBody::Command(command) => entry.data = command.clone().into(),
            EntryBody::Change(change) => {
                entry.set_entry_type(EntryType::EntryConfChangeV2);
                // raft-rs represents `Leave` by an entry without data. For other changes, `context`
                // holds our own encoding, which `from_raft` reads back.
                if *change != VoterChange::Leave {
                    let data = change.to_raft().write_to_bytes();
                    entry.data = data.map_err(|_| UnreadableEntry(self.index))?.into();
                    entry.context = codec::encode(change).into();
                }
            }
        }
        Ok(entry)
    }

    pub(super) fn from_raft(entry: &RaftEntry) -> Result<Self, UnreadableEntry> {
        let index = LogIndex(entry.index);
        let body = match entry.get_entry_type() {
            EntryType::EntryNormal if entry.data.is_empty() => EntryBody::Nothing,
            EntryType::EntryNormal => EntryBody::Command(entry.data.to_vec()),
            EntryType::EntryConfChangeV2 if entry.context.is_empty() => {
                EntryBody::Change(VoterChange::Leave)
            }
            EntryType::EntryConfChangeV2 => EntryBody::Change(
                codec::decode(&entry.context).map_err(|_| UnreadableEntry(index))?,
            ),
            EntryType::EntryConfChange => return Err(UnreadableEntry(index)),
        };
        Ok(Self { term: entry.term, index, body })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use baton_base::id::{NodeId, VoterId};

    #[test]
    fn entries_round_trip_through_raft_rs() {
        let changes = [
            VoterChange::Found { voter: VoterId(1), node: NodeId([1; 32]) },
            VoterChange::AddLearner { voter: VoterId(7), node: NodeId([7; 32]) },
            VoterChange::Replace { promote: vec![VoterId(7)], remove: vec![VoterId(1)] },
            VoterChange::Leave,
        ];
        let bodies = changes.into_iter().map(EntryBody::Change);
        for body in bodies.chain([EntryBody::Nothing, EntryBody::Command(vec![1, 2])]) {
            let entry = LogEntry { term: 3, index: LogIndex(9), body };
            assert_eq!(LogEntry::from_raft(&entry.to_raft().unwrap()), Ok(entry));
        }
    }
}
