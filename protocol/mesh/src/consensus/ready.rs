//! Processes each `Ready` of raft-rs: write, send, apply. This file decides which effect waits for
//! which write.

use super::disk_records::{write_entry, write_hard_state, write_snapshot};
use super::entry::{EntryBody, LogEntry};
use super::event::{CommittedEntry, DropReason, Output, ProposalRejection};
use super::message::{MessageBody, SnapshotMeta, VoterMessage};
use super::outbox::PendingStep;
use super::raft_types::{INVALID_ID, RaftEntry, RaftMessage, Ready};
use super::storage::RemovedEntries;
use super::voter::Voter;
use super::voter_set::VoterChange;
use baton_base::disk::{DiskKey, Write, WriteToken};
use baton_base::id::{LogIndex, VoterId};
use baton_base::mutant::{self, Mutant};

impl Voter {
    pub(super) fn process_ready(&mut self) {
        self.election.apply_to(&mut self.raft);
        if self.is_bootstrapping() {
            return;
        }
        while !self.has_failed() && self.raft.has_ready() {
            self.take_ready();
        }
        self.incoming_snapshot = None;
        self.election.apply_to(&mut self.raft);
        if !self.has_failed() {
            self.request_snapshot_if_due();
            self.update_role();
        }
    }

    fn take_ready(&mut self) {
        let mut ready = self.raft.ready();
        let is_leader = self.is_raft_leader();
        let messages =
            if is_leader { ready.take_messages() } else { ready.take_persisted_messages() };
        let mut committed_entries = ready.take_committed_entries();
        let mut step = PendingStep {
            ready_number: Some(ready.number()),
            term: self.raft.raft.term,
            messages,
            ..PendingStep::default()
        };
        let Some(mut writes) = self.store_ready(&ready, &mut step) else { return };
        // Voters stop permanently once they learn that they were removed. So no voter may learn of
        // such a commit before it is durable here: after a crash, this voter would need their votes
        // again.
        let removes_voters =
            is_leader && self.members.is_joint() && committed_entries.iter().any(is_change);
        if removes_voters && writes.is_empty() {
            writes.push(write_hard_state(&self.raft.raft.hard_state()));
        }
        let must_delay_commits = removes_voters || self.outbox.holds_commits();
        if must_delay_commits {
            step.committed_entries = std::mem::take(&mut committed_entries);
        }
        self.raft.advance_append_async(ready);

        // A leader may send before its own disk has synced: raft-rs counts the leader only once its
        // entries are durable. Its term must be durable first, though: see `Outbox::durable_term`.
        let may_send = is_leader && !must_delay_commits && self.outbox.durable_term() == step.term;
        if may_send || mutant::active(Mutant::SkippedSync) {
            let messages = std::mem::take(&mut step.messages);
            self.send_all(messages);
        }
        self.persist(step, writes);
        for entry in committed_entries {
            self.apply(&entry);
        }
    }

    /// Adds new entries and snapshots to the log in memory, and returns the writes for them.
    /// Returns `None` if the voter had to stop.
    fn store_ready(&mut self, ready: &Ready, step: &mut PendingStep) -> Option<Vec<Write>> {
        let mut writes = Vec::new();
        if !ready.snapshot().is_empty() {
            let Some((meta, data)) = self.incoming_snapshot.take() else {
                self.fail("a snapshot appeared whose bytes were never fetched".to_owned());
                return None;
            };
            delete_entries(&mut writes, self.raft.mut_store().install(meta.clone(), data.clone()));
            writes.push(write_snapshot(&meta, &data));
            step.snapshot_to_install = Some((meta, data));
        }
        if !ready.entries().is_empty() {
            delete_entries(&mut writes, self.raft.mut_store().append(ready.entries()));
            for entry in ready.entries() {
                match LogEntry::from_raft(entry) {
                    Ok(entry) => writes.push(write_entry(&entry)),
                    Err(error) => {
                        self.fail(error.to_string());
                        return None;
                    }
                }
            }
        }
        // A new commit index alone is not worth a sync, but every other write includes it: a log
        // that holds a membership change must also record that the previous change was committed.
        if !writes.is_empty() || ready.must_sync() {
            writes.push(write_hard_state(&self.raft.raft.hard_state()));
        }
        Some(writes)
    }

    /// Emits the batch that `step` waits for. A step without writes waits for the batches before
    /// it.
    pub(super) fn persist(&mut self, step: PendingStep, writes: Vec<Write>) {
        if !writes.is_empty() {
            let batch = self.outbox.push(step, writes);
            self.push(Output::Persist(batch));
        } else if let Some(step) = self.outbox.merge_into_last(step) {
            self.complete_step(step);
        }
    }

    /// Completes the steps that waited for a durable batch.
    pub(super) fn on_persisted(&mut self, token: WriteToken) {
        for step in self.outbox.confirm(token) {
            self.complete_step(step);
        }
        if self.is_bootstrapping() && self.outbox.is_empty() {
            self.finish_bootstrap();
        }
    }

    fn complete_step(&mut self, step: PendingStep) {
        let snapshot_index = step.snapshot_to_install.as_ref().map(|(meta, _)| meta.index);
        if let Some((meta, data)) = step.snapshot_to_install {
            self.on_snapshot_installed(&meta);
            let members = meta.members;
            self.push(Output::InstallSnapshot { index: meta.index, members, snapshot: data });
        }
        if let Some(number) = step.ready_number {
            self.raft.on_persist_ready(number);
        }
        if let Some(snapshot_index) = snapshot_index {
            self.raft.advance_apply_to(snapshot_index.0);
        }
        // A snapshot that has arrived meanwhile includes these entries.
        let first_index = self.raft.raft.raft_log.first_index();
        step.committed_entries
            .iter()
            .filter(|entry| entry.index >= first_index)
            .for_each(|entry| self.apply(entry));
        self.send_all(step.messages);
    }

    fn on_snapshot_installed(&mut self, meta: &SnapshotMeta) {
        self.set_members(meta.members.clone());
        self.snapshot_request = None;
        let proposals_after_snapshot = self.proposals.split_off(&meta.index.next());
        for (_, handle) in
            std::mem::replace(&mut self.proposals, proposals_after_snapshot).into_values()
        {
            self.reject(handle, ProposalRejection::Unknown);
        }
    }

    fn send_all(&mut self, messages: Vec<RaftMessage>) {
        for message in messages {
            self.send(&message);
        }
    }

    fn send(&mut self, raft_message: &RaftMessage) {
        let Some(body) = MessageBody::from_raft(raft_message) else { return };
        self.send_body(VoterId(raft_message.to), raft_message.term, body);
    }

    pub(super) fn send_body(&mut self, to: VoterId, term: u64, body: MessageBody) {
        let Some(node) = self.addresses.node(to) else {
            self.count_dropped(DropReason::NoAddress);
            return;
        };
        let (session, number) = self.streams.next(node);
        let message = VoterMessage { from: self.id, to, session, number, term, body };
        self.push(Output::Send { to: node, message });
    }

    fn apply(&mut self, raft_entry: &RaftEntry) {
        let entry = match LogEntry::from_raft(raft_entry) {
            Ok(entry) => entry,
            Err(error) => return self.fail(error.to_string()),
        };
        let committed_entry = match entry.body {
            EntryBody::Nothing => CommittedEntry::Nothing,
            EntryBody::Command(command) => CommittedEntry::Command(command),
            EntryBody::Change(change) => self.apply_change(&change),
        };
        self.raft.advance_apply_to(entry.index.0);
        let handle = self.resolve_proposal(entry.index, entry.term);
        self.push(Output::Committed { index: entry.index, entry: committed_entry, handle });
    }

    /// Applies a membership change, which only now takes effect in raft-rs.
    fn apply_change(&mut self, change: &VoterChange) -> CommittedEntry {
        let state = match self.raft.apply_conf_change(&change.to_raft()) {
            Ok(state) => state,
            Err(error) => {
                // Every voter rejects the change, because all have the same membership at this
                // index.
                tracing::warn!(voter = %self.id, %error, "a change of the voters was refused");
                return CommittedEntry::Nothing;
            }
        };
        self.set_members(self.members.after_change(change, &state));
        if self.is_raft_leader() && !self.raft.raft.promotable() {
            // Otherwise raft-rs would go on as leader and panic at its next commit.
            let term = self.raft.raft.term;
            self.raft.raft.become_follower(term, INVALID_ID);
        }
        CommittedEntry::Voters(self.members.clone())
    }

    /// Returns the handle of the local proposal that was committed at `index`, if there is one.
    fn resolve_proposal(&mut self, index: LogIndex, term: u64) -> Option<u64> {
        let (proposal_term, handle) = self.proposals.remove(&index)?;
        if proposal_term == term {
            return Some(handle);
        }
        self.reject(handle, ProposalRejection::Overwritten);
        None
    }
}

fn is_change(entry: &RaftEntry) -> bool {
    LogEntry::from_raft(entry).is_ok_and(|entry| matches!(entry.body, EntryBody::Change(_)))
}

pub(super) fn delete_entries(writes: &mut Vec<Write>, removed: RemovedEntries) {
    writes.extend(removed.map(|index| (DiskKey::Entry(LogIndex(index)), None)));
}
