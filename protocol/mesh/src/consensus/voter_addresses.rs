//! Maps voter ids to the nodes that host them. An id never moves to a second node, so a known
//! address stays valid.

use std::collections::BTreeMap;

use super::config::VOTER_ADDRESSES_MAX;
use super::voter_set::VoterSet;
use baton_base::id::{NodeId, VoterId};

#[derive(Debug, Default)]
pub(super) struct VoterAddresses {
    nodes: BTreeMap<VoterId, NodeId>,
}

impl VoterAddresses {
    pub(super) fn node(&self, voter: VoterId) -> Option<NodeId> {
        self.nodes.get(&voter).copied()
    }

    /// Returns the voters that live, or lived, on `node`.
    pub(super) fn voters_on(&self, node: NodeId) -> Vec<VoterId> {
        self.nodes.iter().filter(|(_, host)| **host == node).map(|(voter, _)| *voter).collect()
    }

    /// Adopts the addresses from the log, which override addresses from any other source.
    pub(super) fn update_from_log(&mut self, members: &VoterSet) {
        for (voter, _) in members.all() {
            self.nodes.remove(&voter);
        }
        self.learn(members.all(), members);
    }

    /// Adds the addresses of unknown voters; known addresses do not change. When the map is full,
    /// the lowest id that is not in `members` is evicted, because it is the oldest.
    pub(super) fn learn(
        &mut self,
        voters: impl IntoIterator<Item = (VoterId, NodeId)>,
        members: &VoterSet,
    ) {
        for (voter, node) in voters {
            self.nodes.entry(voter).or_insert(node);
            if self.nodes.len() > VOTER_ADDRESSES_MAX {
                self.evict_oldest(members);
            }
        }
    }

    fn evict_oldest(&mut self, members: &VoterSet) {
        let oldest = self.nodes.keys().find(|voter| members.node(**voter).is_none()).copied();
        if let Some(oldest) = oldest {
            self.nodes.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(byte: u8) -> NodeId {
        NodeId([byte; 32])
    }

    #[test]
    fn only_the_log_overrides_a_known_address() {
        let mut book = VoterAddresses::default();
        let members = VoterSet { voters: [(VoterId(1), node(1))].into(), ..VoterSet::default() };
        book.learn([(VoterId(1), node(9)), (VoterId(2), node(2))], &VoterSet::default());
        book.learn([(VoterId(2), node(8))], &VoterSet::default());
        assert_eq!(book.node(VoterId(2)), Some(node(2)));
        book.update_from_log(&members);
        assert_eq!(book.node(VoterId(1)), Some(node(1)));
        assert_eq!(book.voters_on(node(9)), []);
    }

    #[test]
    fn addresses_are_bounded_and_no_member_is_evicted() {
        let mut book = VoterAddresses::default();
        let members = VoterSet { voters: [(VoterId(1), node(1))].into(), ..VoterSet::default() };
        book.update_from_log(&members);
        book.learn((2..2_000).map(|id| (VoterId(id), node(2))), &members);
        assert_eq!(book.nodes.len(), VOTER_ADDRESSES_MAX);
        assert_eq!(book.node(VoterId(1)), Some(node(1)));
        assert_eq!(book.node(VoterId(1_999)), Some(node(2)));
    }
}
