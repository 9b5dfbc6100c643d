//! Tasks of the leader: proposals, membership changes, leadership transfer, replication progress.

use std::collections::BTreeMap;

use super::config::{ACTIVITY_TIMEOUT, LOG_GROWTH_FACTOR_MAX, PROPOSALS_MAX};
use super::event::{Output, ProposalRejection, ReplicationProgress, VoterRole};
use super::raft_types::StateRole;
use super::voter::Voter;
use super::voter_set::{VoterChange, VoterChangeError};
use baton_base::codec;
use baton_base::collect::CollectTree as _;
use baton_base::id::{LogIndex, NodeId, VoterId};
use baton_base::limits::{COMMAND_BYTES_MAX, LOG_TAIL_BYTES};

impl Voter {
    /// Returns the progress of each member; empty unless this voter leads. Leaders count as active.
    pub fn progress(&self) -> BTreeMap<VoterId, ReplicationProgress> {
        if !matches!(self.role, VoterRole::Leader { .. }) {
            return BTreeMap::new();
        }
        let raft_progress = self.raft.raft.prs().iter();
        let progress = raft_progress.map(|(id, progress)| {
            let voter = VoterId(*id);
            let matched = LogIndex(progress.matched);
            (
                voter,
                ReplicationProgress {
                    matched,
                    recently_active: self.is_active(voter),
                    is_leader: voter == self.id,
                },
            )
        });
        progress.collect_map()
    }

    /// Returns the index of the last entry of the log, committed or not.
    pub fn last_index(&self) -> LogIndex {
        LogIndex(self.raft.raft.raft_log.last_index())
    }

    fn is_active(&self, voter: VoterId) -> bool {
        let last_heard_at = self.last_heard.get(&voter);
        voter == self.id || last_heard_at.is_some_and(|at| self.now.since(*at) <= ACTIVITY_TIMEOUT)
    }

    pub(super) fn propose(&mut self, handle: u64, command: Vec<u8>) {
        if let Err(reason) = self.check_proposal(&command) {
            return self.reject(handle, reason);
        }
        if self.raft.propose(Vec::new(), command).is_err() {
            return self.reject(handle, ProposalRejection::Busy);
        }
        let index = self.last_index();
        let term = self.raft.raft.term;
        if let Some((_, overwritten_handle)) = self.proposals.insert(index, (term, handle)) {
            self.reject(overwritten_handle, ProposalRejection::Overwritten);
        }
    }

    fn check_proposal(&self, command: &[u8]) -> Result<(), ProposalRejection> {
        if !matches!(self.role, VoterRole::Leader { .. }) {
            return Err(ProposalRejection::NotLeader);
        }
        if command.is_empty() || command.len() > COMMAND_BYTES_MAX {
            return Err(ProposalRejection::Size);
        }
        let log = self.raft.store();
        let has_too_many_bytes = log.bytes() >= LOG_GROWTH_FACTOR_MAX as usize * LOG_TAIL_BYTES;
        let is_log_full = has_too_many_bytes || log.len() >= self.config.log_entries_max();
        if is_log_full || self.proposals.len() >= PROPOSALS_MAX {
            return Err(ProposalRejection::Busy);
        }
        Ok(())
    }

    pub(super) fn reject(&mut self, handle: u64, reason: ProposalRejection) {
        let leader = self.leader();
        self.push(Output::Rejected { handle, reason, leader });
    }

    pub(super) fn add_learner(&mut self, voter: VoterId, node: NodeId) {
        if self.addresses.node(voter).is_some_and(|known_node| known_node != node) {
            return self.push(Output::ChangeRejected(VoterChangeError::IdTaken));
        }
        self.propose_change(VoterChange::AddLearner { voter, node });
    }

    /// Proposes a membership change, or reports why it was refused.
    pub(super) fn propose_change(&mut self, change: VoterChange) {
        if let Err(error) = self.try_propose_change(&change) {
            self.push(Output::ChangeRejected(error));
        }
    }

    fn try_propose_change(&mut self, change: &VoterChange) -> Result<(), VoterChangeError> {
        if !matches!(self.role, VoterRole::Leader { .. }) {
            return Err(VoterChangeError::NotLeader);
        }
        // raft-rs would accept a second change and then silently drop it.
        if self.raft.raft.has_pending_conf() || self.members.is_joint() {
            return Err(VoterChangeError::Pending);
        }
        change.check(&self.members)?;
        if let VoterChange::Replace { remove, .. } = change
            && remove.contains(&self.id)
        {
            self.transfer_leadership(remove);
            return Err(VoterChangeError::TransferringLeadership);
        }
        let proposed = self.raft.propose_conf_change(codec::encode(change), change.to_raft());
        proposed.map_err(|_| VoterChangeError::Pending)
    }

    /// Transfers leadership if this voter is about to leave in a joint step.
    pub(super) fn transfer_leadership_if_leaving(&mut self) {
        let is_leaving = self.members.is_joint() && !self.members.voters.contains_key(&self.id);
        if self.raft.raft.state == StateRole::Leader && is_leaving {
            self.transfer_leadership(&[]);
        }
    }

    /// Transfers leadership to a voter that has stored entries which this one has not. Without that
    /// proof of a better disk, a mesh whose disks are all slow would do nothing but elect.
    pub(super) fn step_aside(&mut self) {
        let raft = &self.raft.raft;
        let is_ahead = |id: &VoterId| {
            raft.prs().get(id.0).is_some_and(|it| it.matched > raft.raft_log.persisted)
        };
        let lagging_voters = self.members.voters.keys().copied().filter(|id| !is_ahead(id));
        self.transfer_leadership(&Vec::from_iter(lagging_voters));
    }

    /// Transfers leadership to the most advanced of the remaining voters. Recently active ones come
    /// first.
    fn transfer_leadership(&mut self, excluded_voters: &[VoterId]) {
        let matched_index =
            |id: VoterId| self.raft.raft.prs().get(id.0).map_or(0, |progress| progress.matched);
        let voters = self.members.voters.keys().copied();
        let candidates = voters.filter(|id| *id != self.id && !excluded_voters.contains(id));
        let successor = candidates.max_by_key(|id| (self.is_active(*id), matched_index(*id)));
        if let Some(successor) = successor {
            self.transfer_leadership_to(successor);
        }
    }

    pub(super) fn transfer_leadership_to(&mut self, successor: VoterId) {
        let raft = &self.raft.raft;
        if raft.state == StateRole::Leader && raft.lead_transferee.is_none() {
            self.raft.transfer_leader(successor.0);
        }
    }

    /// Returns whether the previous leader has passed the current term to this voter.
    pub fn leads_by_transfer(&self) -> bool {
        self.transfer_term.is_some_and(|term| term + 1 == self.raft.raft.term)
    }
}
