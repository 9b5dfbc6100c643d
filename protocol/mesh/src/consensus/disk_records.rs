//! On-disk records of a voter: their formats, and how they are read back and validated after a
//! restart.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::entry::LogEntry;
use super::message::SnapshotMeta;
use super::raft_types::{RaftEntry, RaftHardState};
use super::storage::LogStore;
use baton_base::codec::{self, DecodeError};
use baton_base::disk::{DiskKey, DiskValue, Write};
use baton_base::id::{LogIndex, NodeId, Term, VoterId};

/// Why a voter could not be restored from its disk. The node then does not start, because the disk
/// may have lost other data too. The other voters replace this one by a voter with a new id.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    /// The disk holds no voter.
    #[error("no voter is stored here")]
    NoVoter,
    /// A record cannot be read.
    #[error("the stored {what} cannot be read: {cause}")]
    Unreadable {
        /// Name of the record.
        what: &'static str,
        /// Decoding error.
        cause: DecodeError,
    },
    /// Records contradict each other.
    #[error("the stored log is broken: {0}")]
    Corrupt(&'static str),
    /// raft-rs refused the stored state.
    #[error("the stored state was refused: {0}")]
    Refused(String),
}

/// Voter that a disk belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct VoterIdentity {
    pub voter: VoterId,
    pub node: NodeId,
    /// Number of starts, which keeps session numbers unique.
    pub starts: u64,
}

impl VoterIdentity {
    pub(super) fn to_write(self) -> Write {
        (DiskKey::Voter, Some(codec::encode(&self).into()))
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct HardState {
    term: u64,
    vote: VoterId,
    commit: LogIndex,
}

/// What a voter's disk records about its vote and its log. The simulator uses it to check that the
/// disk backs every promise in a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DurableVoterState {
    /// Last term that the voter knows of.
    pub term: Term,
    /// Voter that got the vote in that term; 0 for none.
    pub vote: VoterId,
    /// Last index of the log or of the snapshot, whichever is higher.
    pub last_index: LogIndex,
}

impl DurableVoterState {
    /// Reads the state from disk. Unreadable records count as missing.
    pub fn read(disk: &BTreeMap<DiskKey, DiskValue>) -> Self {
        let state = disk.get(&DiskKey::HardState).and_then(|bytes| codec::decode(bytes).ok());
        let state: HardState = state.unwrap_or_default();
        let range = DiskKey::Entry(LogIndex(0))..=DiskKey::Entry(LogIndex(u64::MAX));
        let last_entry_index = match disk.range(range).next_back() {
            Some((DiskKey::Entry(index), _)) => *index,
            _ => LogIndex(0),
        };
        let snapshot = disk.get(&DiskKey::Snapshot).and_then(|value| read_snapshot(value).ok());
        let snapshot_index = snapshot.map_or(LogIndex(0), |(meta, _)| meta.index);
        Self {
            term: Term(state.term),
            vote: state.vote,
            last_index: last_entry_index.max(snapshot_index),
        }
    }
}

pub(super) fn write_hard_state(hard_state: &RaftHardState) -> Write {
    let state = HardState {
        term: hard_state.term,
        vote: VoterId(hard_state.vote),
        commit: LogIndex(hard_state.commit),
    };
    (DiskKey::HardState, Some(codec::encode(&state).into()))
}

pub(super) fn write_entry(entry: &LogEntry) -> Write {
    (DiskKey::Entry(entry.index), Some(codec::encode(entry).into()))
}

/// Returns the write for a snapshot: the length of the metadata frame, the metadata frame, and then
/// the raw data. The data is not in a frame, because it may exceed the size limit of a frame.
pub(super) fn write_snapshot(meta: &SnapshotMeta, data: &[u8]) -> Write {
    let frame = codec::encode(meta);
    let mut value = (frame.len() as u64).to_le_bytes().to_vec();
    value.extend_from_slice(&frame);
    value.extend_from_slice(data);
    (DiskKey::Snapshot, Some(value.into()))
}

fn read_snapshot(value: &[u8]) -> Result<(SnapshotMeta, Arc<[u8]>), RestoreError> {
    const TRUNCATED: RestoreError = RestoreError::Corrupt("the snapshot is cut short");
    let (length, rest) = value.split_first_chunk::<8>().ok_or(TRUNCATED)?;
    let length = usize::try_from(u64::from_le_bytes(*length)).map_err(|_| TRUNCATED)?;
    let (frame, data) = rest.split_at_checked(length).ok_or(TRUNCATED)?;
    let meta: SnapshotMeta = decode_record("snapshot", frame)?;
    if !meta.matches(data) {
        return Err(RestoreError::Corrupt("the snapshot does not match its hash"));
    }
    if !meta.members.is_consistent() {
        return Err(RestoreError::Corrupt("the snapshot names no sound membership"));
    }
    Ok((meta, data.into()))
}

fn decode_record<T: serde::de::DeserializeOwned>(
    what: &'static str,
    value: &[u8],
) -> Result<T, RestoreError> {
    codec::decode(value).map_err(|cause| RestoreError::Unreadable { what, cause })
}

pub(super) struct StoredVoter {
    pub identity: VoterIdentity,
    pub term: u64,
    pub log: LogStore,
    pub snapshot: Option<(SnapshotMeta, Arc<[u8]>)>,
}

/// Reads back the batches that a voter has written to its disk.
pub(super) fn read_stored_voter(
    disk: &BTreeMap<DiskKey, DiskValue>,
) -> Result<StoredVoter, RestoreError> {
    let identity = disk.get(&DiskKey::Voter).ok_or(RestoreError::NoVoter)?;
    let identity: VoterIdentity = decode_record("voter", identity)?;
    let snapshot = disk.get(&DiskKey::Snapshot).map(|value| read_snapshot(value)).transpose()?;
    let mut entries = read_entries(disk)?;
    let log_base = take_log_base(&mut entries, snapshot.as_ref().map(|(meta, _)| meta))?;
    let has_log = log_base.0 > 0 || !entries.is_empty();
    let state = read_hard_state(disk, has_log, snapshot.as_ref().map(|(meta, _)| meta))?;
    if state.commit > log_base.0 + entries.len() as u64 {
        return Err(RestoreError::Corrupt("the log ends before its commit"));
    }
    let term = state.term;
    let log = LogStore::new(state, log_base, entries, snapshot.clone());
    Ok(StoredVoter { identity, term, log, snapshot })
}

fn read_hard_state(
    disk: &BTreeMap<DiskKey, DiskValue>,
    has_log: bool,
    snapshot: Option<&SnapshotMeta>,
) -> Result<RaftHardState, RestoreError> {
    let state: HardState = match disk.get(&DiskKey::HardState) {
        Some(value) => decode_record("hard state", value)?,
        None if has_log => return Err(RestoreError::Corrupt("the vote is missing")),
        None => HardState::default(),
    };
    let (term, vote, commit) = (state.term, state.vote.0, state.commit.0);
    let hard_state = RaftHardState { term, vote, commit, ..RaftHardState::default() };
    if snapshot.is_some_and(|meta| meta.index.0 > hard_state.commit) {
        return Err(RestoreError::Corrupt("the snapshot is newer than the commit"));
    }
    Ok(hard_state)
}

fn read_entries(disk: &BTreeMap<DiskKey, DiskValue>) -> Result<VecDeque<RaftEntry>, RestoreError> {
    let range = DiskKey::Entry(LogIndex(0))..=DiskKey::Entry(LogIndex(u64::MAX));
    let mut entries: VecDeque<RaftEntry> = VecDeque::new();
    for (key, value) in disk.range(range) {
        let entry: LogEntry = decode_record("entry", value)?;
        if *key != DiskKey::Entry(entry.index) {
            return Err(RestoreError::Corrupt("an entry lies in another's place"));
        }
        let follows_directly =
            |last: &RaftEntry| last.index + 1 == entry.index.0 && last.term <= entry.term;
        if entries.back().is_some_and(|last| !follows_directly(last)) {
            return Err(RestoreError::Corrupt("an entry is missing"));
        }
        let raft_entry = entry.to_raft();
        entries
            .push_back(raft_entry.map_err(|_| RestoreError::Corrupt("an entry has no meaning"))?);
    }
    Ok(entries)
}

/// Returns the index and term of the entry that precedes the log. If the stored entries reach below
/// the snapshot, the lowest one is removed and takes that role, because the term before it is
/// unknown.
fn take_log_base(
    entries: &mut VecDeque<RaftEntry>,
    snapshot: Option<&SnapshotMeta>,
) -> Result<(u64, u64), RestoreError> {
    // Index and term of the last entry in the snapshot.
    let base = snapshot.map_or((0, 0), |meta| (meta.index.0, meta.term.0));
    let Some((first, last)) = entries.front().zip(entries.back()) else { return Ok(base) };
    if first.index > base.0 + 1 || last.index < base.0 {
        return Err(RestoreError::Corrupt("entries and snapshot do not meet"));
    }
    if first.index == base.0 + 1 {
        return Ok(base);
    }
    let entry_at_snapshot = entries.iter().find(|entry| entry.index == base.0);
    if entry_at_snapshot.is_some_and(|entry| entry.term != base.1) {
        return Err(RestoreError::Corrupt("entries and snapshot contradict each other"));
    }
    Ok(entries.pop_front().map_or(base, |entry| (entry.index, entry.term)))
}
