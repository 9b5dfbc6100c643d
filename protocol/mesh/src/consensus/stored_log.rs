//! Reads the log of a stopped voter, for a migration.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::config::VoterConfig;
use super::disk_records::{DurableVoterState, RestoreError, read_stored_voter, write_hard_state};
use super::event::{CommittedEntry, Input, Output};
use super::raft_types::{RaftHardState, Storage as _};
use super::voter::Voter;
use baton_base::disk::{DiskKey, DiskValue};
use baton_base::id::{LogIndex, Term};
use baton_base::limits::LOG_TAIL_ENTRIES;
use baton_base::machine::Machine as _;
use baton_base::time::Instant;

/// A voter's log. One disk cannot tell which of its last entries were committed, so this has all.
#[derive(Debug, Default)]
pub struct StoredLog {
    /// Term of the last entry.
    pub last_term: Term,
    /// Encoded state from which the entries go on, unless they begin with the first one.
    pub snapshot: Option<(LogIndex, Arc<[u8]>)>,
    pub entries: Vec<(LogIndex, CommittedEntry)>,
}

impl StoredLog {
    /// Returns an empty log for a disk without a voter.
    pub fn read(disk: &BTreeMap<DiskKey, DiskValue>) -> Result<Self, RestoreError> {
        if !disk.contains_key(&DiskKey::Voter) {
            return Ok(Self::default());
        }
        let (stored, last) = (read_stored_voter(disk)?, DurableVoterState::read(disk).last_index);
        let last_term =
            stored.log.term(last.0).map_err(|it| RestoreError::Refused(it.to_string()))?;
        let mut log = Self { last_term: Term(last_term), ..Self::default() };
        // Only raft-rs can compute the voters after a change, so a voter replays a copy.
        let hard_state = RaftHardState { term: stored.term, commit: last.0, ..Default::default() };
        let ((key, value), mut copy) = (write_hard_state(&hard_state), disk.clone());
        copy.extend(value.map(|value| (key, value)));
        let config = VoterConfig::with_snapshot_interval(0, LOG_TAIL_ENTRIES);
        let mut voter = Voter::restore(config, Instant::ZERO, &copy)?;
        while let Some(output) = voter.poll_output() {
            match output {
                Output::Persist(batch) => {
                    voter.handle(Instant::ZERO, Input::Persisted(batch.token))
                }
                Output::InstallSnapshot { index, snapshot, .. } => {
                    log.snapshot = Some((index, snapshot))
                }
                Output::Committed { index, entry, .. } if index <= last => {
                    log.entries.push((index, entry))
                }
                Output::Failed(reason) => return Err(RestoreError::Refused(reason)),
                _ => {}
            }
        }
        Ok(log)
    }
}
