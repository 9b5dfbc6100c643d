//! Migration of a mesh whose data is older than the previous release.
//!
//! 1. On each stopped server, [`Migration`] applies the tail of the old log, and gives up its vote.
//! 2. The daemons fetch each other's states, and keep the newest.
//! 3. Once the founder has seen the states of a majority of the old voters, the old log can commit
//!    nothing more, and the newest state has all that it has committed. The founder then begins a
//!    new log by a takeover, and all other servers copy its state.

use std::collections::BTreeMap;

use crate::node::requests::INTERNAL_REQUEST;
use crate::node::{Node, StartError};
use crate::replica;
use baton_base::codec::{self, DecodeError};
use baton_base::disk::{DiskKey, DiskValue, Write};
use baton_base::id::{LogIndex, NodeId, VoterId};
use baton_base::level::Level;
use baton_base::machine::Machine as _;
use baton_base::rng::Rng;
use baton_base::time::Instant;
use baton_mesh::consensus::StoredLog;
use baton_mesh::trust::takeover::{ENTRIES_SKIPPED, SignedTakeover, Takeover};
use baton_rollout::format_v1;
use baton_rollout::log::apply::AppliedEntry;
use baton_rollout::log::command::ClusterCommand;
use baton_rollout::state::ClusterState;

/// A server's disk in today's format.
pub struct Migration {
    /// Number of the format that the disk had.
    pub format: u8,
    pub state: ClusterState,
    /// Results of the entries that the old daemon had not applied to its stored state.
    pub tail: Vec<AppliedEntry>,
    /// All other records. The voter's are gone, because its log ends here.
    records: Vec<Write>,
}

impl Migration {
    /// Converts a disk, or returns `None` if today's daemon can start from it. Only the file `mesh`
    /// tells format 1 from format 2.
    pub fn new(
        disk: &BTreeMap<DiskKey, DiskValue>,
        is_format_1: bool,
        skips_tail: bool,
    ) -> Result<Option<Self>, StartError> {
        let unreadable = |key: &DiskKey| {
            let key = key.clone();
            |error: DecodeError| StartError::Value { key, error }
        };
        let Some(stored) = disk.get(&DiskKey::ClusterState) else { return Ok(None) };
        let is_format_1 = is_format_1 && Level::for_frame(stored) == Level::LOWEST;
        let replay = |state: &[u8], entries: Vec<_>| match is_format_1 {
            true => format_v1::replay(state, entries),
            false => codec::decode_large(state).map(|mut cluster: ClusterState| {
                let next = cluster.applied().next();
                let entries = entries.iter().skip_while(|(index, _)| *index != next);
                let tail = entries.map(|(index, entry)| cluster.apply(*index, entry)).collect();
                (cluster, tail)
            }),
        };
        let state_error = || unreadable(&DiskKey::ClusterState);
        let (old_state, _) = replay(stored, Vec::new()).map_err(state_error())?;
        if !is_format_1 && !old_state.needs_migration() {
            return Ok(None);
        }
        let log = if skips_tail { StoredLog::default() } else { StoredLog::read(disk)? };
        let newer_snapshot = log.snapshot.filter(|(index, _)| *index > old_state.applied());
        let start = newer_snapshot.as_ref().map_or(stored, |(_, snapshot)| snapshot);
        let (mut state, tail) = replay(start, log.entries).map_err(state_error())?;
        state.mark_migrated(log.last_term);
        let mut records = Vec::new();
        for (key, value) in disk {
            let value = match key {
                DiskKey::HardState
                | DiskKey::Snapshot
                | DiskKey::Entry(_)
                | DiskKey::Voter
                | DiskKey::ClusterState => continue,
                DiskKey::Journal(_) if is_format_1 => {
                    codec::encode(&format_v1::decode_journal(value).map_err(unreadable(key))?)
                        .into()
                }
                _ => value.clone(),
            };
            records.push((key.clone(), Some(value)));
        }
        let format = if is_format_1 { 1 } else { old_state.level().0 };
        Ok(Some(Self { format, state, tail, records }))
    }

    /// Returns the content of the new disk.
    pub fn writes(&self) -> Vec<Write> {
        let state = (DiskKey::ClusterState, Some(codec::encode(&self.state).into()));
        self.records.iter().cloned().chain([state]).collect()
    }
}

impl Node {
    /// Fetches the state of one more voter, and begins the new log if this node is the one to.
    pub(super) fn complete_migration(&mut self, now: Instant) {
        let (cluster, local) = (self.replica.cluster(), self.config.node);
        let has_new_log = self.config.token_voters.are_newer_than(cluster.applied());
        if !cluster.awaits_new_log() || has_new_log || !self.is_incarnation_durable {
            return;
        }
        let is_compared = |node: &NodeId| *node == local || self.replica.has_compared(*node);
        let has_majority = |voters: &BTreeMap<VoterId, NodeId>| {
            voters.is_empty()
                || 2 * voters.values().filter(|it| is_compared(it)).count() > voters.len()
        };
        let is_ready = has_majority(&cluster.voters().voters)
            && has_majority(&cluster.voters().outgoing)
            && cluster.founder().is_none_or(|founder| founder == local);
        let position = cluster.members().keys().position(|node| *node == local);
        let (Some(root), Some(position), true) = (&self.config.recovery_key, position, is_ready)
        else {
            // At random, because a voter without a state never answers.
            let others =
                self.sessions.members().filter(|it| self.is_voter(*it) && !is_compared(it));
            if let Some(voter) = Rng::new(now.as_micros()).pick(&Vec::from_iter(others)) {
                self.replica.handle(now, replica::Input::Compare(*voter));
            }
            return;
        };
        // If the founder has left, several servers may get here. The highest index wins.
        let skipped = ENTRIES_SKIPPED + position as u64;
        let takeover = Takeover {
            mesh: self.config.mesh,
            voter: local,
            start_index: LogIndex(self.takeover_index_floor().0.saturating_add(skipped)),
            lost_servers: Default::default(),
        };
        let signed = SignedTakeover::issue(root, &takeover);
        let command = ClusterCommand::TakeOver {
            takeover: signed.clone(),
            person: "baton migrate".to_owned(),
        };
        if let Err(reason) = self.begin_new_log(now, (&takeover, signed), INTERNAL_REQUEST, command)
        {
            self.outputs.push_back(super::Output::Diagnostic(super::NodeDiagnostic::VoterFailed {
                reason,
            }));
        }
    }
}
