//! Validates messages from other voters and passes them to raft-rs. Also tracks connections.

use super::config::TERM_STEP_MAX;
use super::event::{DropReason, Output};
use super::message::{MessageBody, VoterMessage};
use super::raft_types::SnapshotStatus;
use super::voter::Voter;
use baton_base::id::{NodeId, VoterId};

impl Voter {
    pub(super) fn receive(&mut self, from: NodeId, message: VoterMessage) {
        if let Err(reason) = self.validate(from, &message) {
            self.count_dropped(reason);
            if reason == DropReason::UnknownSender {
                self.push(Output::UnknownVoter { voter: message.from, node: from });
            }
            return;
        }
        let voter = message.from;
        if self.members.node(voter).is_some() {
            self.last_heard.insert(voter, self.now);
        }
        if message.body.is_awaited_by_timeout() {
            self.backoff.on_awaited_message(self.now, message.term);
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

    /// Validates a message. A node may send only on behalf of the voters that it hosts.
    fn validate(&mut self, from: NodeId, message: &VoterMessage) -> Result<(), DropReason> {
        let voter_node = self.addresses.node(message.from).ok_or(DropReason::UnknownSender)?;
        if voter_node != from || message.from == self.id {
            return Err(DropReason::Forged);
        }
        if message.to != self.id {
            return Err(DropReason::WrongRecipient);
        }
        if !message.is_within_limits() {
            return Err(DropReason::Oversize);
        }
        if !message.is_consistent() || !self.is_plausible(from, message) {
            return Err(DropReason::Inconsistent);
        }
        if !self.streams.accept(message.from, message.session, message.number) {
            return Err(DropReason::Stale);
        }
        if self.outbox.is_full() {
            return Err(DropReason::Busy);
        }
        // To start an election, raft-rs reads log entries that the pending snapshot has already
        // replaced.
        if message.body == MessageBody::TimeoutNow {
            self.transfer_term = Some(self.raft.raft.term);
        }
        if message.body == MessageBody::TimeoutNow && self.outbox.is_installing_snapshot() {
            return Err(DropReason::Busy);
        }
        Ok(())
    }

    /// Returns whether the term and the commit index are plausible.
    ///
    /// raft-rs treats a message of term 0 as a local one, and panics at a commit index beyond the
    /// end of its log. That panic is intended if a voting member sent the index: the local log has
    /// then lost entries, and this voter must be replaced.
    fn is_plausible(&self, from: NodeId, message: &VoterMessage) -> bool {
        let (raft, term) = (&self.raft.raft, message.term);
        let term_max = raft.term.saturating_add(TERM_STEP_MAX);
        let commit_is_beyond_log = match message.body {
            MessageBody::Heartbeat { commit } => commit > raft.raft_log.last_index(),
            _ => false,
        };
        (1..=term_max).contains(&term) && (!commit_is_beyond_log || self.members.has_vote(from))
    }

    /// Passes a message to raft-rs.
    pub(super) fn step(&mut self, message: &VoterMessage) {
        let raft_message = match message.to_raft() {
            Ok(Some(raft_message)) => raft_message,
            Ok(None) => return,
            Err(_) => return self.count_dropped(DropReason::Inconsistent),
        };
        if let Err(error) = self.raft.step(raft_message) {
            tracing::debug!(voter = %self.id, from = %message.from, %error, "message not taken");
        }
    }

    pub(super) fn on_peer_connected(&mut self, node: NodeId) {
        self.streams.start_session(node);
        if self.members.has_vote(node) {
            self.backoff.on_connection_change();
        }
    }

    /// Tells raft-rs that messages to `node` may be lost.
    pub(super) fn on_peer_lost(&mut self, node: NodeId) {
        if self.members.has_vote(node) {
            self.backoff.on_connection_change();
        }
        for voter in self.addresses.voters_on(node) {
            if voter != self.id {
                self.report_unreachable(voter);
            }
        }
    }

    fn report_unreachable(&mut self, voter: VoterId) {
        self.raft.report_unreachable(voter.0);
        self.raft.report_snapshot(voter.0, SnapshotStatus::Failure);
    }
}
