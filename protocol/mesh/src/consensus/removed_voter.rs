//! What remains of a voter after its removal: it only reports that the removal is committed.
//!
//! The leader may fail after it has notified the removed voters of the commit, but before it has
//! notified the remaining voters. The remaining voters then still need votes from the old set, and
//! nobody is left to give them. So a removed voter rejects each vote request and includes its
//! commit index. raft-rs adopts that index if the candidate's log has the entry.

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
    /// Shuts down a voter that the log has removed.
    pub fn into_removed(self) -> RemovedVoter {
        let (index, term) = self.raft.raft.raft_log.commit_info();
        RemovedVoter { id: self.id, commit: LogPosition { index, term }, streams: self.streams }
    }
}

impl RemovedVoter {
    /// Returns the response to a vote request from the node `from`, if the candidate has missed the
    /// commit.
    pub fn respond(&mut self, from: NodeId, message: &VoterMessage) -> Option<VoterMessage> {
        let MessageBody::RequestVote { pre_vote: trial, commit, .. } = message.body else {
            return None;
        };
        if message.to != self.id || commit.index >= self.commit.index {
            return None;
        }
        // A pre-vote (`trial`) names the term that the candidate would start. The response must not
        // make the candidate leave its current term.
        let term = message.term.saturating_sub(trial.into());
        let (session, number) = self.streams.next(from);
        let body = MessageBody::Vote { pre_vote: trial, granted: false, commit: self.commit };
        Some(VoterMessage { from: self.id, to: message.from, session, number, term, body })
    }
}
