//! Hash rings from which nodes choose their neighbors: several rings for each zone, and several for
//! the whole mesh.
//!
//! A node's position on a ring is a hash of its id. So all nodes with the same roster agree on the
//! rings without communication, and a node that joins or leaves affects only the nodes next to it.

use std::collections::{BTreeMap, BTreeSet};

use crate::membership::RosterEntry;
use baton_base::id::{NodeId, ZoneName};

const MESH_RINGS: usize = 6;

/// Number of rings for each zone. Chunks spread within a zone, and on a single ring they would need
/// many hops.
const ZONE_RINGS: usize = 3;

type RingPosition = u64;

/// Nodes sorted by their positions. The last node is next to the first.
#[derive(Debug, Default)]
struct HashRing(Vec<(RingPosition, NodeId)>);

#[derive(Debug)]
pub(super) struct HashRings {
    /// Rings of each zone. The outer `None` holds the rings that small zones share.
    zone_rings: BTreeMap<Option<Option<ZoneName>>, [HashRing; ZONE_RINGS]>,
    zones_sharing_rings: BTreeSet<Option<ZoneName>>,
    mesh_rings: [HashRing; MESH_RINGS],
}

impl HashRing {
    fn sort(&mut self) {
        self.0.sort_unstable();
    }

    /// Returns up to `reach` nodes on each side of `me`, which is at `position`. `me` need not be
    /// on the ring.
    fn neighbors(
        &self,
        me: NodeId,
        position: RingPosition,
        reach: usize,
    ) -> impl Iterator<Item = NodeId> {
        let split_index = self.0.partition_point(|it| *it < (position, me));
        let (before, after) = self.0.split_at(split_index);
        let successors = after.iter().chain(before).map(|(_, node)| *node);
        let predecessors = before.iter().rev().chain(after.iter().rev()).map(|(_, node)| *node);
        let is_other_node = move |node: &NodeId| *node != me;
        successors
            .filter(is_other_node)
            .take(reach)
            .chain(predecessors.filter(is_other_node).take(reach))
    }
}

impl HashRings {
    /// Builds the rings for these members. Zones with fewer than `min_zone_size` members share
    /// their rings. If these zones together are still too small, the smallest of the other zones
    /// joins them.
    pub(super) fn new(roster: &BTreeMap<NodeId, RosterEntry>, min_zone_size: usize) -> Self {
        let shared = zones_that_share(roster, min_zone_size);
        let mut zones: BTreeMap<_, [HashRing; ZONE_RINGS]> = BTreeMap::new();
        let mut mesh: [HashRing; MESH_RINGS] = core::array::from_fn(|_| HashRing::default());
        for entry in roster.values() {
            let positions = ring_positions(entry.node);
            let zone_key = (!shared.contains(&entry.zone)).then(|| entry.zone.clone());
            let rings = zones.entry(zone_key).or_default().iter_mut().chain(&mut mesh);
            for (ring, position) in rings.zip(positions) {
                ring.0.push((position, entry.node));
            }
        }
        zones.values_mut().flatten().chain(&mut mesh).for_each(HashRing::sort);
        Self { zone_rings: zones, zones_sharing_rings: shared, mesh_rings: mesh }
    }

    /// Returns up to `reach` nodes on each side of `me`, summed over all rings of `zone`.
    pub(super) fn in_zone(
        &self,
        me: NodeId,
        zone: &Option<ZoneName>,
        reach: usize,
    ) -> impl Iterator<Item = NodeId> {
        let zone_key = (!self.zones_sharing_rings.contains(zone)).then(|| zone.clone());
        let rings = self.zone_rings.get(&zone_key).into_iter().flatten().zip(ring_positions(me));
        rings.flat_map(move |(ring, position)| ring.neighbors(me, position, reach / ZONE_RINGS))
    }

    /// Returns the nodes next to `me` on each ring of the whole mesh.
    pub(super) fn in_mesh(&self, me: NodeId) -> impl Iterator<Item = NodeId> {
        let positions = ring_positions(me).into_iter().skip(ZONE_RINGS);
        self.mesh_rings
            .iter()
            .zip(positions)
            .flat_map(move |(ring, position)| ring.neighbors(me, position, 1))
    }
}

fn zones_that_share(
    roster: &BTreeMap<NodeId, RosterEntry>,
    min_zone_size: usize,
) -> BTreeSet<Option<ZoneName>> {
    let mut sizes: BTreeMap<Option<ZoneName>, usize> = BTreeMap::new();
    for entry in roster.values() {
        *sizes.entry(entry.zone.clone()).or_default() += 1;
    }
    let mut zones_by_size: Vec<_> = sizes.into_iter().map(|(zone, size)| (size, zone)).collect();
    zones_by_size.sort_unstable();
    let mut shared = BTreeSet::new();
    let mut shared_member_count = 0;
    for (size, zone) in zones_by_size {
        // This zone is large enough for its own rings, and the shared rings do not need its
        // members.
        if size >= min_zone_size
            && (shared_member_count == 0 || shared_member_count >= min_zone_size)
        {
            break;
        }
        shared_member_count += size;
        shared.insert(zone);
    }
    shared
}

/// Returns the positions of a node: first on the rings of its zone, then on the rings of the whole
/// mesh.
fn ring_positions(node: NodeId) -> [RingPosition; ZONE_RINGS + MESH_RINGS] {
    let mut bytes = [0; 8 * (ZONE_RINGS + MESH_RINGS)];
    blake3::Hasher::new().update(&node.0).finalize_xof().fill(&mut bytes);
    let mut positions = [0; ZONE_RINGS + MESH_RINGS];
    for (position, bytes) in positions.iter_mut().zip(bytes.as_chunks().0) {
        *position = u64::from_be_bytes(*bytes);
    }
    positions
}
