//! Tracks the node's writes to its disk, and lets a node that cannot write step aside (rule Step
//! aside of `docs/safety.md`).
//!
//! A leader sends heartbeats without its disk, so no election would replace it. But it applies only
//! the entries that it has stored, so every rollout of the mesh would wait for that one disk.

use core::time::Duration;
use std::collections::BTreeMap;

use crate::node::Node;
use crate::node::event::{NodeDiagnostic, Output};
use baton_agent::Input;
use baton_base::disk::{Write, WriteBatch, WriteToken};
use baton_base::id::VoterId;
use baton_base::machine::Machine as _;
use baton_base::mutant::{self, Mutant};
use baton_base::time::Instant;
use baton_mesh::consensus;
use baton_rollout::health::report::WriteFault;

/// Time without any confirmed write after which a disk counts as hung. A command waits three times
/// as long for the log, and so outlasts the change of the leader.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// Who must be notified when a batch of writes has been synced.
#[derive(Clone, Copy, Debug)]
pub(super) enum BatchOwner {
    Agent(WriteToken),
    Voter(VoterId, WriteToken),
    /// The daemon restarts after the sync.
    Restart,
    Nobody,
}

/// Batches that wait for the disk.
#[derive(Debug, Default)]
pub(super) struct PendingWrites {
    owners: BTreeMap<WriteToken, BatchOwner>,
    last_token: WriteToken,
    /// Start of the wait for the next confirmation.
    waiting_since: Option<Instant>,
    fault: Option<WriteFault>,
}

impl Node {
    /// Returns why this node cannot write its state, or `None` if it can.
    pub fn write_fault(&self) -> Option<&WriteFault> {
        self.writes.fault.as_ref()
    }

    pub(super) fn persist(&mut self, owner: BatchOwner, mut writes: Vec<Write>) {
        writes.append(&mut self.first_writes);
        let token = WriteToken(self.writes.last_token.0 + 1);
        self.writes.last_token = token;
        self.writes.owners.insert(token, owner);
        self.outputs.push_back(Output::Persist(WriteBatch { token, writes }));
    }

    pub(super) fn handle_persisted(&mut self, now: Instant, token: WriteToken) {
        self.writes.waiting_since = None;
        self.set_write_fault(None);
        if !self.is_incarnation_durable {
            self.is_incarnation_durable = true; // the first batch holds it, and batches are confirmed in order
            self.registration.next_announce_at = now;
        }
        match self.writes.owners.remove(&token) {
            Some(BatchOwner::Agent(token)) => self.agent.handle(now, Input::Persisted(token)),
            Some(BatchOwner::Voter(id, token)) => {
                if let Some(voter) = self.voter.as_mut().filter(|voter| voter.id() == id) {
                    voter.handle(now, consensus::Input::Persisted(token));
                }
            }
            Some(BatchOwner::Restart) => self.outputs.push_back(Output::Restart),
            Some(BatchOwner::Nobody) | None => {}
        }
    }

    pub(super) fn set_write_fault(&mut self, fault: Option<WriteFault>) {
        if self.writes.fault != fault {
            self.writes.fault.clone_from(&fault);
            self.outputs.push_back(Output::Diagnostic(NodeDiagnostic::WriteFault(fault)));
        }
    }

    /// Notices a disk that hangs, and gives up the lead while this node cannot write.
    pub(super) fn watch_writes(&mut self, now: Instant) {
        if self.writes.owners.is_empty() {
            return;
        }
        let waiting_since = *self.writes.waiting_since.get_or_insert(now);
        if self.writes.fault.is_none() && now.since(waiting_since) >= WRITE_TIMEOUT {
            self.set_write_fault(Some(WriteFault::Hangs));
        }
        if self.writes.fault.is_some()
            && self.is_leader()
            && !mutant::active(Mutant::StalledLeaderStays)
        {
            self.send_to_voter(now, consensus::Input::StepAside);
        }
    }
}
