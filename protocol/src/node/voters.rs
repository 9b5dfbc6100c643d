//! Decides whose statements about the log and the leader a node trusts: only those of the voters.
//!
//! - A voter gets the leader from the consensus alone, and also the log, as long as it can write.
//! - Every other node follows the log, and accepts entries, snapshots and the name of the leader
//!   only from voters.
//! - A node without any state, or with a state so old that all its voters are gone, knows the
//!   voters from a token.

use core::time::Duration;

use crate::node::Node;
use baton_base::id::NodeId;
use baton_base::machine::Machine as _;
use baton_base::time::Instant;
use baton_mesh::consensus::Voter;
use baton_mesh::membership;
use baton_mesh::trust::token::{KnownVoters, MeshContacts};

/// Time that a node waits for a connection to one voter before it tries the next one.
const VOTER_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Progress of the search for a voter, while this node is connected to none.
#[derive(Debug, Default)]
pub(super) struct VoterSearch {
    last_tried_voter: Option<NodeId>,
    next_attempt_at: Instant,
}

impl Node {
    /// Returns whether this node votes, and so knows the log and the leader from the consensus. A
    /// learner follows the log like any other node, because nobody notifies it when it is dropped.
    /// So does a voter that was away for so long that an admin gave it a new token.
    pub(super) fn is_voting(&self) -> bool {
        let has_vote = |voter: &Voter| voter.membership().has_vote(self.config.node);
        let is_state_outdated = self.config.token_voters.are_newer_than(self.cluster().applied());
        !is_state_outdated && self.voter.as_ref().is_some_and(has_vote)
    }

    /// Returns whether `node` is a voter, as far as this node can know.
    pub(super) fn is_voter(&self, node: NodeId) -> bool {
        match self.config.token_voters.are_newer_than(self.cluster().applied()) {
            true => self.config.token_voters.nodes.contains(&node),
            false => self.cluster().voters().has_vote(node),
        }
    }

    /// Returns whether this node gets the log from other voters, and not from the consensus. The
    /// consensus delivers only stored entries, so without this, commands on a voter that cannot
    /// write would never see their result.
    pub(super) fn follows_log(&self) -> bool {
        !self.is_voting() || (self.write_fault().is_some() && !self.is_leader())
    }

    /// Returns whether this node accepts log entries from `node`.
    pub(super) fn accepts_log_from(&self, node: NodeId) -> bool {
        self.follows_log() && self.is_voter(node)
    }

    /// Returns whether this node believes what `node` says about the leader.
    pub(super) fn accepts_leader_from(&self, node: NodeId) -> bool {
        !self.is_voting() && self.is_voter(node)
    }

    /// Returns the voters and their addresses. With them, a node that has lost its state finds its
    /// mesh again.
    pub fn voter_contacts(&self) -> MeshContacts {
        let cluster = self.cluster();
        let nodes = Vec::from_iter(cluster.voters().voters.values().copied());
        let members = nodes.iter().filter_map(|node| cluster.members().get(node));
        let addresses = members.flat_map(|it| &it.addresses).map(ToString::to_string).collect();
        MeshContacts { addresses, voters: KnownVoters { as_of: cluster.applied(), nodes } }
    }

    /// Tries to connect to one voter after the other until one responds. In a large mesh a node has
    /// few neighbors, and maybe no voter among them.
    pub(super) fn search_voter(&mut self, now: Instant) {
        let is_connected_to_voter = self.sessions.members().any(|node| self.is_voter(node));
        if self.is_voting()
            || self.leader.is_some()
            || is_connected_to_voter
            || now < self.voter_search.next_attempt_at
        {
            return;
        }
        let voters: Vec<_> = match self.config.token_voters.are_newer_than(self.cluster().applied())
        {
            true => self.config.token_voters.nodes.clone(),
            false => self.cluster().voters().all().map(|(_, node)| node).collect(),
        };
        let last_tried_voter = self.voter_search.last_tried_voter;
        let next_position =
            voters.iter().position(|node| Some(*node) == last_tried_voter).map_or(0, |at| at + 1);
        let next_voter = voters.get(next_position).or(voters.first()).copied();
        self.voter_search = VoterSearch {
            last_tried_voter: next_voter,
            next_attempt_at: now.after(VOTER_CONNECT_TIMEOUT),
        };
        // Membership dials whichever node it is given as the leader.
        self.membership.handle(now, membership::Input::Leader(next_voter));
    }
}
