//! Takeover: one server starts a new log as its only voter (Raft member), after the majority of the
//! voters was lost.

use std::collections::VecDeque;
use std::sync::Arc;

use super::config::VoterConfig;
use super::disk_records::{
    RestoreError, VoterIdentity, write_entry, write_hard_state, write_snapshot,
};
use super::entry::{EntryBody, LogEntry};
use super::event::Output;
use super::message::SnapshotMeta;
use super::outbox::Outbox;
use super::raft_types::RaftHardState;
use super::storage::LogStore;
use super::voter::Voter;
use super::voter_set::VoterSet;
use baton_base::disk::Write;
use baton_base::id::{ChunkHash, LogIndex, NodeId, Term, VoterId};
use baton_base::time::Instant;

/// Parameters for the start of the new log.
#[derive(Debug)]
pub struct TakeoverStart {
    /// Id of the voter, which no other voter has had.
    pub voter: VoterId,
    pub node: NodeId,
    /// Log index of the state with which the voter starts.
    pub index: LogIndex,
    /// Term of that state, above all terms of the lost voters.
    pub term: Term,
    /// First command of the new log.
    pub command: Vec<u8>,
    /// Writes that become durable together with the voter, or not at all. They come first.
    pub extra_writes: Vec<Write>,
}

impl Voter {
    /// Creates the only voter of a mesh that has lost the majority of its voters. `encode_state`
    /// returns the encoded replicated state for the given voter set.
    ///
    /// # Errors
    /// raft-rs refuses to start.
    pub fn take_over(
        config: VoterConfig,
        start: TakeoverStart,
        now: Instant,
        encode_state: impl FnOnce(&VoterSet) -> Vec<u8>,
    ) -> Result<Self, RestoreError> {
        let TakeoverStart { voter, node, index: at, term, command, extra_writes } = start;
        let members = VoterSet { voters: [(voter, node)].into(), ..VoterSet::default() };
        let state: Arc<[u8]> = encode_state(&members).into();
        let hash = ChunkHash(*blake3::hash(&state).as_bytes());
        let length = state.len() as u64;
        let meta = SnapshotMeta { index: at, term, members: members.clone(), hash, length };
        let hard_state = RaftHardState { term: term.0, commit: at.0, ..RaftHardState::default() };
        let body = EntryBody::Command(command);
        let entry = LogEntry { term: term.0, index: at.next(), body };
        let raft_entry =
            entry.to_raft().map_err(|error| RestoreError::Refused(error.to_string()))?;

        let identity = VoterIdentity { voter, node, starts: 1 };
        let mut writes = extra_writes;
        writes.extend([
            identity.to_write(),
            write_hard_state(&hard_state),
            write_snapshot(&meta, &state),
            write_entry(&entry),
        ]);
        let snapshot = Some((meta, Arc::clone(&state)));
        let entries = VecDeque::from([raft_entry]);
        let log = LogStore::new(hard_state, (at.0, term.0), entries, snapshot);
        let mut sole_voter = Self::from_log(config, identity, log, now)?;
        sole_voter.set_members(members.clone());
        sole_voter.push(Output::InstallSnapshot { index: at, members, snapshot: state });
        sole_voter.outbox = Outbox::new(0);
        sole_voter.start_bootstrap(term.0, writes);
        Ok(sole_voter)
    }
}
