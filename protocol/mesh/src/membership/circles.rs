//! Pseudorandom circles on which all members are placed: some for each zone, and some for the whole mesh.
//!
//! The places are hashes of the node ids. So all nodes with the same roster agree on them without
//! communication, and a node that joins or leaves changes only what is next to it.

use std::collections::{BTreeMap, BTreeSet};

use crate::membership::RosterEntry;
use baton_base::id::{NodeId, ZoneName};

/// Number of circles of the whole mesh.
const MESH_CIRCLES: usize = 6;

/// Number of circles of each zone. Chunks spread within a zone, and on a single circle they would need many hops.
const ZONE_CIRCLES: usize = 3;

/// Position on a circle, where distances wrap around.
type CirclePosition = u64;

/// Nodes sorted by their places.
#[derive(Debug, Default)]
struct Circle(Vec<(CirclePosition, NodeId)>);

/// All circles of a mesh.
#[derive(Debug)]
pub(super) struct Circles {
    /// Circles of each zone. `None` has those that small zones share.
    zones: BTreeMap<Option<Option<ZoneName>>, [Circle; ZONE_CIRCLES]>,
    shared: BTreeSet<Option<ZoneName>>,
    mesh: [Circle; MESH_CIRCLES],
}

impl Circle {
    fn sort(&mut self) {
        self.0.sort_unstable();
    }

    /// Returns up to `reach` nodes on each side of `me`, whose position is `place`. `me` need not be on the circle.
    fn beside(
        &self,
        me: NodeId,
        place: CirclePosition,
        reach: usize,
    ) -> impl Iterator<Item = NodeId> {
        let at = self.0.partition_point(|it| *it < (place, me));
        let (before, after) = self.0.split_at(at);
        let next = after.iter().chain(before).map(|(_, node)| *node);
        let last = before.iter().rev().chain(after.iter().rev()).map(|(_, node)| *node);
        let others = move |node: &NodeId| *node != me;
        next.filter(others).take(reach).chain(last.filter(others).take(reach))
    }
}

impl Circles {
    /// Builds the circles of these members. Zones of fewer than `least` members share one circle. If even
    /// that is too small, the smallest of the other zones shares it too.
    pub(super) fn of(roster: &BTreeMap<NodeId, RosterEntry>, least: usize) -> Self {
        let shared = zones_that_share(roster, least);
        let mut zones: BTreeMap<_, [Circle; ZONE_CIRCLES]> = BTreeMap::new();
        let mut mesh: [Circle; MESH_CIRCLES] = core::array::from_fn(|_| Circle::default());
        for entry in roster.values() {
            let places = places(entry.node);
            let own = (!shared.contains(&entry.zone)).then(|| entry.zone.clone());
            let circles = zones.entry(own).or_default().iter_mut().chain(&mut mesh);
            for (circle, place) in circles.zip(places) {
                circle.0.push((place, entry.node));
            }
        }
        zones.values_mut().flatten().chain(&mut mesh).for_each(Circle::sort);
        Self { zones, shared, mesh }
    }

    /// Returns up to `reach` nodes on each side of `me`, on all circles of `zone` together.
    pub(super) fn in_zone(
        &self,
        me: NodeId,
        zone: &Option<ZoneName>,
        reach: usize,
    ) -> impl Iterator<Item = NodeId> {
        let own = (!self.shared.contains(zone)).then(|| zone.clone());
        let circles = self.zones.get(&own).into_iter().flatten().zip(places(me));
        circles.flat_map(move |(circle, place)| circle.beside(me, place, reach / ZONE_CIRCLES))
    }

    /// Returns the nodes next to `me` on each circle of the whole mesh.
    pub(super) fn in_mesh(&self, me: NodeId) -> impl Iterator<Item = NodeId> {
        let places = places(me).into_iter().skip(ZONE_CIRCLES);
        self.mesh.iter().zip(places).flat_map(move |(circle, place)| circle.beside(me, place, 1))
    }
}

fn zones_that_share(
    roster: &BTreeMap<NodeId, RosterEntry>,
    least: usize,
) -> BTreeSet<Option<ZoneName>> {
    let mut sizes: BTreeMap<Option<ZoneName>, usize> = BTreeMap::new();
    for entry in roster.values() {
        *sizes.entry(entry.zone.clone()).or_default() += 1;
    }
    let mut ranked: Vec<_> = sizes.into_iter().map(|(zone, size)| (size, zone)).collect();
    ranked.sort_unstable();
    let mut shared = BTreeSet::new();
    let mut members = 0;
    for (size, zone) in ranked {
        if size >= least && (members == 0 || members >= least) {
            break;
        }
        members += size;
        shared.insert(zone);
    }
    shared
}

/// Returns the places of a node: first those on its zone's circles, then those on the circles of the mesh.
fn places(node: NodeId) -> [CirclePosition; ZONE_CIRCLES + MESH_CIRCLES] {
    let mut bytes = [0; 8 * (ZONE_CIRCLES + MESH_CIRCLES)];
    blake3::Hasher::new().update(&node.0).finalize_xof().fill(&mut bytes);
    let mut places = [0; ZONE_CIRCLES + MESH_CIRCLES];
    for (place, bytes) in places.iter_mut().zip(bytes.chunks_exact(8)) {
        *place = bytes.iter().fold(0, |place, byte| (place << 8) | u64::from(*byte));
    }
    places
}
