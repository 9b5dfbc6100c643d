//! Messages from other voters, and lost connections to them.

use super::config::TERM_STEP_MAX;
use super::event::{Dropped, Output};
use super::message::{MessageBody, VoterMessage};
use super::raft_types::SnapshotStatus;
use super::voter::Voter;
use baton_base::id::{NodeId, VoterId};

impl Voter {
    pub(super) fn receive(&mut self, from: NodeId, message: VoterMessage) {
        if let Err(reason) = self.admit(from, &message) {
            self.count(reason);
            if reason == Dropped::Stranger {
                self.push(Output::Stranger { voter: message.from, node: from });
            }
            return;
        }
        let voter = message.from;
        if self.members.node(voter).is_some() {
            self.heard.insert(voter, self.now);
        }
        match &message.body {
            MessageBody::SnapshotLost => {
                self.raft.report_snapshot(voter.0, SnapshotStatus::Failure)
            }
            MessageBody::Snapshot(meta) if self.must_fetch(message.term, meta) => {
                self.fetch(from, message);
            }
            _ => self.step(&message),
        }
    }

    /// Checks a message. A node may speak only for the voters that live on it.
    fn admit(&mut self, from: NodeId, message: &VoterMessage) -> Result<(), Dropped> {
        let home = self.addresses.node(message.from).ok_or(Dropped::Stranger)?;
        if home != from || message.from == self.id {
            return Err(Dropped::Forged);
        }
        if message.to != self.id {
            return Err(Dropped::WrongRecipient);
        }
        if !message.is_bounded() {
            return Err(Dropped::Oversize);
        }
        if !message.is_sound() || !self.is_possible(from, message) {
            return Err(Dropped::Unsound);
        }
        if !self.streams.accept(message.from, message.session, message.number) {
            return Err(Dropped::Stale);
        }
        if self.outbox.is_full() {
            return Err(Dropped::NotNow);
        }
        // To start an election, raft-rs reads log entries that the pending snapshot has already replaced.
        if message.body == MessageBody::TimeoutNow && self.outbox.installs() {
            return Err(Dropped::NotNow);
        }
        Ok(())
    }

    /// Returns whether term and commit index are plausible.
    ///
    /// raft-rs treats a message of term 0 as its own, and panics at a commit index beyond the end of its log. The panic
    /// is wanted if a voter sent the index: this log has then lost entries, and its voter must be replaced.
    fn is_possible(&self, from: NodeId, message: &VoterMessage) -> bool {
        let (raft, term) = (&self.raft.raft, message.term);
        let highest = raft.term.saturating_add(TERM_STEP_MAX);
        let beyond = match message.body {
            MessageBody::Heartbeat { commit } => commit > raft.raft_log.last_index(),
            _ => false,
        };
        (1..=highest).contains(&term) && (!beyond || self.members.elects(from))
    }

    /// Passes a message to raft-rs.
    pub(super) fn step(&mut self, message: &VoterMessage) {
        let raft = match message.to_raft() {
            Ok(Some(raft)) => raft,
            Ok(None) => return,
            Err(_) => return self.count(Dropped::Unsound),
        };
        if let Err(error) = self.raft.step(raft) {
            tracing::debug!(voter = %self.id, from = %message.from, %error, "message not taken");
        }
    }

    /// Tells raft-rs that messages to `node` may be lost.
    pub(super) fn lost(&mut self, node: NodeId) {
        for voter in self.addresses.voters_on(node) {
            if voter != self.id {
                self.unreachable(voter);
            }
        }
    }

    fn unreachable(&mut self, voter: VoterId) {
        self.raft.report_unreachable(voter.0);
        self.raft.report_snapshot(voter.0, SnapshotStatus::Failure);
    }
}
