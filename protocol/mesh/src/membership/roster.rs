//! The roster: the list of mesh members with their zones and addresses, from which neighbors are
//! chosen.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;

use crate::membership::NodeAddress;
use crate::membership::rings::HashRings;
use crate::membership::view::ZONE_RING_MEMBERS_MIN;
use baton_base::collect::CollectTree as _;
use baton_base::id::{NodeId, ZoneName};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RosterEntry {
    pub node: NodeId,
    pub zone: Option<ZoneName>,
    /// Addresses at which the member is reached.
    pub addresses: Vec<NodeAddress>,
    pub voter: bool,
}

/// All members, and data derived from them. The data is computed once for all nodes that share the
/// roster.
#[derive(Debug, Default)]
pub struct Roster {
    entries: BTreeMap<NodeId, RosterEntry>,
    voters: BTreeSet<NodeId>,
    rings: OnceLock<HashRings>,
}

impl PartialEq for Roster {
    fn eq(&self, other: &Self) -> bool {
        self.entries == other.entries
    }
}

impl FromIterator<RosterEntry> for Roster {
    fn from_iter<I: IntoIterator<Item = RosterEntry>>(entries: I) -> Self {
        let entries = entries.into_iter().map(|entry| (entry.node, entry)).collect_map();
        let voters =
            entries.values().filter(|entry| entry.voter).map(|entry| entry.node).collect_set();
        Self { entries, voters, rings: OnceLock::new() }
    }
}

impl Roster {
    /// Returns the entry of `node`, or `None` if it is not a member.
    pub fn get(&self, node: NodeId) -> Option<&RosterEntry> {
        self.entries.get(&node)
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the members, ordered by id.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.entries.keys().copied()
    }

    pub fn voters(&self) -> impl Iterator<Item = NodeId> {
        self.voters.iter().copied()
    }

    pub(super) fn rings(&self) -> &HashRings {
        self.rings.get_or_init(|| HashRings::new(&self.entries, ZONE_RING_MEMBERS_MIN))
    }
}
