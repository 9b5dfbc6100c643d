//! Invariant: each term has one leader, and a voter's id belongs to one node forever. An id that
//! has left the set of voters never returns, because its voter would have forgotten its votes.

use std::collections::{BTreeMap, BTreeSet};

use baton_base::collect::CollectTree as _;
use baton_base::id::{NodeId, Term, VoterId};
use baton_mesh::consensus::VoterRole;
use baton_protocol::node::Node;
use baton_rollout::state::ClusterState;

use crate::engine::event::Host;

/// Leader of each term, and node of each voter's id.
#[derive(Debug, Default)]
pub(super) struct ElectionHistory {
    leaders: BTreeMap<Term, Host>,
    nodes: BTreeMap<VoterId, NodeId>,
    current_voters: BTreeSet<VoterId>,
    former_voters: BTreeSet<VoterId>,
}

impl super::InvariantChecker {
    pub(crate) fn election_count(&self) -> u64 {
        self.elections.leaders.len() as u64
    }
}

impl ElectionHistory {
    /// Checks after an input that no other host leads in the same term as `host`.
    pub(super) fn check_single_leader(&mut self, host: Host, daemon: &Node) -> Result<(), String> {
        let Some(VoterRole::Leader { term }) = daemon.voter().map(|voter| voter.role()) else {
            return Ok(());
        };
        let first_leader = *self.leaders.entry(term).or_insert(host);
        if first_leader == host {
            return Ok(());
        }
        Err(format!("election: hosts {first_leader} and {host} both lead in term {term}"))
    }

    /// Checks the voters' ids after a change of the log.
    pub(super) fn check(&mut self, cluster: &ClusterState) -> Result<(), String> {
        let assigned_ids =
            cluster.members().iter().filter_map(|(node, it)| Some((it.voter?, *node)));
        for (voter, node) in assigned_ids.chain(cluster.voters().all()) {
            let first_owner = *self.nodes.entry(voter).or_insert(node);
            if first_owner != node {
                return Err(format!("voters: the id {voter} of one node is given to another"));
            }
        }
        let voter_ids = cluster.voters().all().map(|(voter, _)| voter).collect_set();
        self.former_voters.extend(self.current_voters.difference(&voter_ids));
        if let Some(voter) = voter_ids.intersection(&self.former_voters).next() {
            return Err(format!("voters: the id {voter} has left the voters and is back"));
        }
        self.current_voters = voter_ids;
        Ok(())
    }
}
