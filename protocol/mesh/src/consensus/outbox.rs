//! Outbox: holds back messages and completed raft-rs steps until the batch that they depend on is
//! durable.

use std::collections::VecDeque;
use std::sync::Arc;

use super::config::OUTBOX_MAX;
use super::message::SnapshotMeta;
use super::raft_types::{RaftEntry, RaftMessage};
use baton_base::disk::{Write, WriteBatch, WriteToken};

/// Step whose effects are not durable yet.
#[derive(Debug, Default)]
pub(super) struct PendingStep {
    /// Number that raft-rs gave this step, if the step came from raft-rs.
    pub ready_number: Option<u64>,
    /// Term that becomes durable with this step.
    pub term: u64,
    /// Messages to send once the step is durable.
    pub messages: Vec<RaftMessage>,
    /// Committed entries to apply once the step is durable.
    pub committed_entries: Vec<RaftEntry>,
    /// Snapshot to install once the step is durable.
    pub snapshot_to_install: Option<(SnapshotMeta, Arc<[u8]>)>,
}

/// Waiting steps, oldest first, each with the token of its batch.
#[derive(Debug)]
pub(super) struct Outbox {
    pending_steps: VecDeque<(WriteToken, PendingStep)>,
    next_token: u64,
    durable_term: u64,
}

impl Outbox {
    pub(super) fn new(durable_term: u64) -> Self {
        Self { pending_steps: VecDeque::new(), next_token: 1, durable_term }
    }

    /// Returns whether all writes so far are durable.
    pub(super) fn is_empty(&self) -> bool {
        self.pending_steps.is_empty()
    }

    /// Returns whether so much is waiting that the voter should ignore new messages.
    pub(super) fn is_full(&self) -> bool {
        let messages: usize = self.pending_steps.iter().map(|(_, step)| step.messages.len()).sum();
        messages + self.pending_steps.len() >= OUTBOX_MAX
    }

    /// Returns whether a snapshot is being written to disk.
    pub(super) fn is_installing_snapshot(&self) -> bool {
        self.pending_steps.iter().any(|(_, step)| step.snapshot_to_install.is_some())
    }

    /// Returns whether committed entries wait for the disk. Later ones must wait behind them.
    pub(super) fn holds_commits(&self) -> bool {
        self.pending_steps.iter().any(|(_, step)| !step.committed_entries.is_empty())
    }

    /// Returns the highest term whose vote survives a crash.
    ///
    /// A leader sends nothing before its term is durable. A sole voter wins an election without
    /// asking anyone, so after a crash it could otherwise win the same term again, or vote for
    /// another voter in that term.
    pub(super) fn durable_term(&self) -> u64 {
        self.durable_term
    }

    /// Adds a step that waits for `writes`, and returns them as a batch.
    pub(super) fn push(&mut self, step: PendingStep, writes: Vec<Write>) -> WriteBatch {
        let token = WriteToken(self.next_token);
        self.next_token += 1;
        self.pending_steps.push_back((token, step));
        WriteBatch { token, writes }
    }

    /// Adds a step without writes, which completes together with the step before it. Returns the
    /// step if none is waiting.
    pub(super) fn merge_into_last(&mut self, step: PendingStep) -> Option<PendingStep> {
        let Some((_, last_step)) = self.pending_steps.back_mut() else { return Some(step) };
        last_step.ready_number = step.ready_number.or(last_step.ready_number);
        last_step.term = last_step.term.max(step.term);
        last_step.messages.extend(step.messages);
        last_step.committed_entries.extend(step.committed_entries);
        None
    }

    /// Takes the steps that are complete once `token` is durable, oldest first.
    pub(super) fn confirm(&mut self, token: WriteToken) -> Vec<PendingStep> {
        let durable_count =
            self.pending_steps.iter().take_while(|(step_token, _)| *step_token <= token).count();
        let durable_steps: Vec<PendingStep> =
            self.pending_steps.drain(..durable_count).map(|(_, step)| step).collect();
        for step in &durable_steps {
            self.durable_term = self.durable_term.max(step.term);
        }
        durable_steps
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use baton_base::disk::DiskKey;

    #[test]
    fn steps_wait_for_their_batch_and_all_before_it() {
        let write = || vec![(DiskKey::HardState, None)];
        let step =
            |term, ready| PendingStep { term, ready_number: Some(ready), ..PendingStep::default() };
        let mut outbox = Outbox::new(0);
        assert!(outbox.merge_into_last(step(1, 1)).is_some());
        let first = outbox.push(step(1, 2), write());
        assert!(outbox.merge_into_last(step(1, 3)).is_none());
        let second = outbox.push(step(2, 4), write());

        assert_eq!(outbox.durable_term(), 0);
        let ready = |steps: Vec<PendingStep>| {
            steps.iter().map(|step| step.ready_number).collect::<Vec<_>>()
        };
        assert_eq!(ready(outbox.confirm(first.token)), [Some(3)]);
        assert_eq!(outbox.durable_term(), 1);
        assert_eq!(ready(outbox.confirm(first.token)), []);
        assert_eq!(ready(outbox.confirm(second.token)), [Some(4)]);
        assert!(outbox.is_empty());
    }
}
