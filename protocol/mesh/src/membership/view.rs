//! Selects the neighbors of a node (its view) in a mesh that is too large to connect all nodes to
//! each other.
//!
//! The neighbors of a node are the nodes next to it on several random rings. A union of random
//! cycles is an expander graph with high probability (Law and Siu, "Distributed construction of
//! random expander networks", 2003). All nodes with the same roster agree on every link, and each
//! has about the same number of links.

use std::collections::BTreeSet;

use crate::membership::Roster;
use baton_base::collect::CollectTree as _;
use baton_base::id::NodeId;

/// Maximum number of members that are all connected to each other.
pub const FULL_MESH_MAX: usize = 64;

/// Number of neighbors on each side, summed over the rings of the node's zone. Together with one
/// neighbor on each side on each ring of the whole mesh, that makes 30 neighbors, of which a few
/// coincide.
const ZONE_REACH: usize = 9;

/// Minimum number of neighbors. If too many coincide, a node chooses some more.
pub(super) const NEIGHBORS_MIN: usize = 24;

/// Largest mesh in which [`NEIGHBORS_MIN`] is enforced. In a larger mesh neighbors rarely coincide,
/// and a node then has only one or two fewer.
const FILL_MEMBERS_MAX: usize = 256;

/// Minimum number of members for a zone to get its own rings. Fewer members cannot fill
/// [`ZONE_REACH`].
pub(super) const ZONE_RING_MEMBERS_MIN: usize = 2 * ZONE_REACH + 1;

/// Returns the neighbors of `me`, not counting the leader.
pub(super) fn choose_neighbors(me: NodeId, roster: &Roster) -> BTreeSet<NodeId> {
    if roster.len() <= FULL_MESH_MAX {
        return roster.nodes().filter(|node| *node != me).collect_set();
    }
    let rings = roster.rings();
    let mut view = rings.in_mesh(me).collect_set();
    if let Some(entry) = roster.get(me) {
        view.extend(rings.in_zone(me, &entry.zone, ZONE_REACH));
    }
    fill_to_minimum(me, roster, &mut view);
    if roster.get(me).is_some_and(|entry| entry.voter) {
        view.extend(roster.voters().filter(|node| *node != me));
    }
    view
}

/// Returns whether `other` has chosen `me` although `me` has not chosen `other`. That happens only
/// if `other` was short of neighbors, because choices on the rings and among voters are mutual.
pub(super) fn is_chosen_by(other: NodeId, me: NodeId, roster: &Roster) -> bool {
    roster.len() <= FILL_MEMBERS_MAX && choose_neighbors(other, roster).contains(&me)
}

/// Adds the nodes whose hash with `me` is lowest, until there are enough.
fn fill_to_minimum(me: NodeId, roster: &Roster, view: &mut BTreeSet<NodeId>) {
    if view.len() >= NEIGHBORS_MIN || roster.len() > FILL_MEMBERS_MAX {
        return;
    }
    let others = roster.nodes().filter(|node| *node != me && !view.contains(node));
    let mut ranked: Vec<_> = others.map(|node| (affinity(me, node), node)).collect();
    ranked.sort_unstable();
    let missing_count = NEIGHBORS_MIN - view.len();
    view.extend(ranked.into_iter().take(missing_count).map(|(_, node)| node));
}

/// Returns a hash that is the same from both ends, so that two nodes that are short of neighbors
/// choose each other.
fn affinity(a: NodeId, b: NodeId) -> [u8; 32] {
    let (low, high) = if a < b { (a, b) } else { (b, a) };
    let mut hasher = blake3::Hasher::new();
    hasher.update(&low.0).update(&high.0);
    *hasher.finalize().as_bytes()
}
