//! The remains of a removed voter: the knowledge that its removal is committed.
//!
//! The leader may be lost after it has told the removed voters of the commit, and before it has told the others. These then
//! still need votes from the old set, and nobody is left to give them. So a removed voter answers each call for an election
//! with a refusal that names the commit. raft-rs takes it over if the caller's log has that entry.

use super::message::{LogPosition, MessageBody, VoterMessage};
use super::message_streams::MessageStreams;
use super::voter::Voter;
use baton_base::id::{NodeId, VoterId};

/// Removed voter. It promises nothing, and so needs no disk.
#[derive(Debug)]
pub struct RemovedVoter {
    id: VoterId,
    commit: LogPosition,
    streams: MessageStreams,
}

impl Voter {
    /// Ends a voter that the log has removed.
    pub fn into_removed(self) -> RemovedVoter {
        let (index, term) = self.raft.raft.raft_log.commit_info();
        RemovedVoter { id: self.id, commit: LogPosition { index, term }, streams: self.streams }
    }
}

impl RemovedVoter {
    /// Returns the answer to a voter on the node `from` that calls for an election, and has missed the commit.
    pub fn respond(&mut self, from: NodeId, message: &VoterMessage) -> Option<VoterMessage> {
        let MessageBody::RequestVote { trial, commit, .. } = message.body else { return None };
        if message.to != self.id || commit.index >= self.commit.index {
            return None;
        }
        // A trial names the term that the caller would begin. The answer must not make it leave its present one.
        let term = message.term.saturating_sub(trial.into());
        let (session, number) = self.streams.next(from);
        let body = MessageBody::Vote { trial, granted: false, commit: self.commit };
        Some(VoterMessage { from: self.id, to: message.from, session, number, term, body })
    }
}
