//! Trust in statements about the log and its leader: a node believes only the voters.
//!
//! * A voter takes the log and the leader from the consensus alone.
//! * Every other node follows the log, and takes entries, snapshots and the name of the leader only from voters.
//! * A node without any state, or with one so old that all voters in it are gone, knows the voters from a token.

use core::time::Duration;

use crate::node::Node;
use baton_base::id::NodeId;
use baton_base::machine::Machine as _;
use baton_base::time::Instant;
use baton_mesh::consensus::Voter;
use baton_mesh::membership;

/// Time that a node waits for a connection to one voter before it tries the next one.
const VOTER_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Search of a node that is connected to no voter.
#[derive(Debug, Default)]
pub(super) struct VoterSearch {
    voter: Option<NodeId>,
    next_at: Instant,
}

impl Node {
    /// Returns whether this node votes, so that it knows the log and the leader from the consensus. A learner
    /// follows the log like any other node, as nobody tells it when it is dropped. So does a voter that was away
    /// for so long that a person gave it a new token.
    pub(super) fn is_voting(&self) -> bool {
        let votes = |voter: &Voter| voter.membership().has_vote(self.config.node);
        let outdated = self.config.voters.are_newer_than(self.cluster().applied());
        !outdated && self.voter.as_ref().is_some_and(votes)
    }

    /// Returns whether `node` is a voter, as far as this node can know.
    pub(super) fn is_voter(&self, node: NodeId) -> bool {
        match self.config.voters.are_newer_than(self.cluster().applied()) {
            true => self.config.voters.nodes.contains(&node),
            false => self.cluster().voters().has_vote(node),
        }
    }

    /// Returns whether this node follows the log through `node`.
    pub(super) fn accepts_log_from(&self, node: NodeId) -> bool {
        !self.is_voting() && self.is_voter(node)
    }

    /// Tries to connect to one voter after the other until one answers. In a large mesh a node has few neighbors,
    /// and maybe no voter among them.
    pub(super) fn search_voter(&mut self, now: Instant) {
        let found = self.sessions.members().any(|node| self.is_voter(node));
        if self.is_voting() || self.leader.is_some() || found || now < self.voter_search.next_at {
            return;
        }
        let voters: Vec<_> = match self.config.voters.are_newer_than(self.cluster().applied()) {
            true => self.config.voters.nodes.clone(),
            false => self.cluster().voters().all().map(|(_, node)| node).collect(),
        };
        let last = self.voter_search.voter;
        let after = voters.iter().position(|node| Some(*node) == last).map_or(0, |at| at + 1);
        let next = voters.get(after).or(voters.first()).copied();
        self.voter_search = VoterSearch { voter: next, next_at: now.after(VOTER_CONNECT_TIMEOUT) };
        self.membership.handle(now, membership::Input::Leader(next));
    }
}
