//! The Raft membership (voters and learners), and changes to it.
//!
//! A replacement uses Raft's joint consensus: during the joint step, commits need a majority of
//! both the old and the new voters.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::config::MEMBERS_MAX;
use super::raft_types::{
    ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, ConfState,
};
use baton_base::collect::CollectTree as _;
use baton_base::id::{NodeId, VoterId};

/// Voters and learners at one index of the log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoterSet {
    /// Voters whose majority commits entries.
    pub voters: BTreeMap<VoterId, NodeId>,
    /// Learners, which receive the log but do not vote yet.
    pub learners: BTreeMap<VoterId, NodeId>,
    /// Voters before the replacement that is in progress. Commits need their majority as well.
    /// Empty otherwise.
    pub outgoing: BTreeMap<VoterId, NodeId>,
}

impl VoterSet {
    /// Returns the node of `voter`, if it is a voter, a learner or an outgoing voter.
    pub fn node(&self, voter: VoterId) -> Option<NodeId> {
        self.all().find(|(id, _)| *id == voter).map(|(_, node)| node)
    }

    /// Returns whether a voter on `node` counts in elections. Learners do not.
    pub fn has_vote(&self, node: NodeId) -> bool {
        self.voters.values().chain(self.outgoing.values()).any(|it| *it == node)
    }

    /// Returns whether a replacement is in progress.
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Iterates over voters, learners and outgoing voters. A member of two sets comes twice.
    pub fn all(&self) -> impl Iterator<Item = (VoterId, NodeId)> + '_ {
        let sets = [&self.voters, &self.learners, &self.outgoing];
        sets.into_iter().flatten().map(|(voter, node)| (*voter, *node))
    }

    /// Returns whether the sets are consistent. Snapshots from peers must pass this check.
    pub(super) fn is_consistent(&self) -> bool {
        let has_voting_learner = self
            .learners
            .keys()
            .any(|id| self.voters.contains_key(id) || self.outgoing.contains_key(id));
        let has_zero_id = self.all().any(|(id, _)| id == VoterId(0));
        !self.voters.is_empty()
            && !has_voting_learner
            && !has_zero_id
            && self.all().count() <= MEMBERS_MAX
    }

    pub(super) fn to_raft(&self) -> ConfState {
        let ids = |set: &BTreeMap<VoterId, NodeId>| set.keys().map(|id| id.0).collect();
        let mut state = ConfState::default();
        state.set_voters(ids(&self.voters));
        state.set_learners(ids(&self.learners));
        state.set_voters_outgoing(ids(&self.outgoing));
        state.auto_leave = self.is_joint();
        state
    }

    /// Returns the membership after `change`, which raft-rs describes by `state`.
    pub(super) fn after_change(&self, change: &VoterChange, state: &ConfState) -> Self {
        let mut nodes: BTreeMap<VoterId, NodeId> = self.all().collect_map();
        if let VoterChange::Found { voter, node } | VoterChange::AddLearner { voter, node } = change
        {
            nodes.insert(*voter, *node);
        }
        let with_nodes = |ids: &[u64]| {
            let ids = ids.iter().map(|id| VoterId(*id));
            ids.filter_map(|id| nodes.get(&id).map(|node| (id, *node))).collect_map()
        };
        Self {
            voters: with_nodes(state.get_voters()),
            learners: with_nodes(state.get_learners()),
            outgoing: with_nodes(state.get_voters_outgoing()),
        }
    }
}

/// Why a membership change was not proposed. Only the applied entry shows that a change was made.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VoterChangeError {
    /// Only the leader can change the membership.
    #[error("this voter is not the leader")]
    NotLeader,
    /// Another change is in progress, or the leader has not committed an entry in its own term yet.
    #[error("another change is not finished")]
    Pending,
    /// The change removes the leader, which transfers leadership first. Retry with the next leader.
    #[error("the leader is to be removed and hands over first")]
    TransferringLeadership,
    /// The id is 0, belongs to a member, or has belonged to another node.
    #[error("the voter's id is not a new one")]
    IdTaken,
    /// The voter to promote is not a learner.
    #[error("only a learner can be promoted")]
    NotLearner,
    /// The voter to remove or to make leader is not a suitable member.
    #[error("no such member")]
    NotMember,
    /// The change does nothing, leaves no voter, or exceeds the number of members.
    #[error("the membership would be empty, unchanged or too large")]
    Size,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum VoterChange {
    /// First entry of every log, which makes the founding node the only voter.
    Found { voter: VoterId, node: NodeId },
    /// Adds a member without a vote.
    AddLearner { voter: VoterId, node: NodeId },
    /// Promotes learners and removes members, in one joint step.
    Replace { promote: Vec<VoterId>, remove: Vec<VoterId> },
    /// Ends the joint step. raft-rs proposes this entry by itself.
    Leave,
}

impl VoterChange {
    pub(super) fn to_raft(&self) -> ConfChangeV2 {
        let mut change = ConfChangeV2::default();
        match self {
            Self::Found { voter, .. } => push_change(&mut change, *voter, ConfChangeType::AddNode),
            Self::AddLearner { voter, .. } => {
                push_change(&mut change, *voter, ConfChangeType::AddLearnerNode);
            }
            Self::Replace { promote, remove } => {
                // `Implicit` always uses a joint step and ends it automatically, even if only one
                // voter changes.
                change.set_transition(ConfChangeTransition::Implicit);
                for voter in promote {
                    push_change(&mut change, *voter, ConfChangeType::AddNode);
                }
                for voter in remove {
                    push_change(&mut change, *voter, ConfChangeType::RemoveNode);
                }
            }
            Self::Leave => {}
        }
        change
    }

    /// Checks this change against `members`.
    pub(super) fn check(&self, members: &VoterSet) -> Result<(), VoterChangeError> {
        match self {
            Self::AddLearner { voter, .. } => check_learner(*voter, members),
            Self::Replace { promote, remove } => check_replace(promote, remove, members),
            Self::Found { .. } | Self::Leave => Err(VoterChangeError::Pending),
        }
    }
}

fn push_change(change: &mut ConfChangeV2, voter: VoterId, kind: ConfChangeType) {
    let mut single = ConfChangeSingle { node_id: voter.0, ..ConfChangeSingle::default() };
    single.set_change_type(kind);
    change.mut_changes().push(single);
}

fn check_learner(voter: VoterId, members: &VoterSet) -> Result<(), VoterChangeError> {
    if voter == VoterId(0) || members.node(voter).is_some() {
        return Err(VoterChangeError::IdTaken);
    }
    // During a joint step, voters count twice.
    if members.all().count() + members.voters.len() >= MEMBERS_MAX {
        return Err(VoterChangeError::Size);
    }
    Ok(())
}

fn check_replace(
    promote: &[VoterId],
    remove: &[VoterId],
    members: &VoterSet,
) -> Result<(), VoterChangeError> {
    if promote.iter().any(|id| !members.learners.contains_key(id) || remove.contains(id)) {
        return Err(VoterChangeError::NotLearner);
    }
    if remove.iter().any(|id| members.node(*id).is_none()) {
        return Err(VoterChangeError::NotMember);
    }
    let any_voter_stays = members.voters.keys().any(|id| !remove.contains(id));
    let has_effect = !promote.is_empty() || !remove.is_empty();
    if !has_effect || (promote.is_empty() && !any_voter_stays) {
        return Err(VoterChangeError::Size);
    }
    Ok(())
}
