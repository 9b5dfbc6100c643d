//! Minimizes traffic between zones: each block enters a zone once.
//!
//! The first receiver of a block gets it from the origin (the node where the object was published).
//! It sends the block to one node in each other zone, which forwards it within that zone. A node
//! *imports* (requests blocks from other zones) only when nothing has reached it for a while. Each
//! node waits for a different random time, so that one node per zone imports and supplies the
//! others before their timers expire (as in Nonnenmacher and Biersack, "Scalable feedback for large
//! groups", 1999).

use core::time::Duration;
use std::collections::BTreeMap;

use super::announce::AnnounceUrgency;
use super::machine::Swarm;
use super::object::NeighborView;
use super::{ObjectId, ReleasePart, SwarmMessage};
use baton_base::collect::CollectTree as _;
use baton_base::id::NodeId;
use baton_base::time::Instant;

/// With each step of this length, the number of nodes in a zone that have started to import
/// doubles.
const IMPORT_DELAY_STEP: Duration = Duration::from_secs(1);

/// Number of blocks queued for a neighbor at which it counts as too slow to forward blocks to its
/// zone.
const BACKLOG_MAX: usize = 4;

/// Whether a node requests the blocks of an object from other zones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ImportState {
    /// Blocks arrive, or other zones have none to offer.
    Unneeded,
    /// Nothing has arrived since the last check.
    Idle,
    /// Other zones have missing blocks. Until this time, the node waits for its local zone to
    /// supply them.
    Waiting(Instant),
    /// The node requests blocks that are missing in its zone.
    Active,
}

impl ImportState {
    /// Returns the time at which the import begins, unless a block arrives before.
    pub fn starts_at(self) -> Option<Instant> {
        if let Self::Waiting(at) = self { Some(at) } else { None }
    }

    /// Records a new block. A pushed block shows that the usual path into the zone works.
    pub fn record_arrival(&mut self, was_requested: bool) {
        if *self != Self::Active || !was_requested {
            *self = Self::Unneeded;
        }
    }
}

impl Swarm {
    pub(super) fn is_in_remote_zone(&self, node: NodeId) -> bool {
        self.neighbors.get(&node).is_some_and(|neighbor| neighbor.is_remote_zone)
    }

    /// Returns whether this node may request blocks from other zones. A manifest is too small to be
    /// worth the wait.
    pub(super) fn may_import(&self, object_id: ObjectId) -> bool {
        let is_active =
            self.objects.get(&object_id).is_some_and(|it| it.import == ImportState::Active);
        is_active
            || object_id.part == ReleasePart::Manifest
            || self.neighbors.values().all(|neighbor| neighbor.is_remote_zone)
    }

    /// Begins or ends the import of an object, and counts the copies in other zones accordingly.
    pub(super) fn update_import(&mut self, now: Instant, object_id: ObjectId) {
        let Some(object) = self.objects.get(&object_id).filter(|it| it.is_incomplete()) else {
            return;
        };
        let (remote_neighbors, local_neighbors): (Vec<NodeId>, Vec<_>) =
            object.views.keys().partition(|node| self.is_in_remote_zone(**node));
        let has_missing_block =
            |view: &NeighborView| view.have.iter().any(|index| !object.have.contains(index));
        let is_offered = || {
            remote_neighbors.iter().filter_map(|node| object.views.get(node)).any(has_missing_block)
        };
        let next_state = match object.import {
            ImportState::Unneeded => ImportState::Idle,
            ImportState::Waiting(until) if now >= until => ImportState::Active,
            ImportState::Waiting(until) => ImportState::Waiting(until),
            _ if !is_offered() => ImportState::Idle,
            ImportState::Idle => {
                ImportState::Waiting(now.after(self.import_delay(local_neighbors.len())))
            }
            ImportState::Active => ImportState::Active,
        };
        self.objects.entry(object_id).and_modify(|object| object.import = next_state);
        remote_neighbors
            .into_iter()
            .for_each(|node| self.update_source_eligibility(object_id, node));
    }

    /// In a large mesh, reports to an origin how many zones this node can supply. Not every node
    /// there has a neighbor in each zone.
    pub(super) fn send_reach(&mut self, origin: NodeId) {
        if self.is_large_mesh() {
            let zones = self
                .neighbors
                .values()
                .map(|neighbor| &neighbor.zone)
                .chain([&self.zone])
                .collect_set();
            let zones = u8::try_from(zones.len()).unwrap_or(u8::MAX);
            self.send(origin, SwarmMessage::Reach { zones });
        }
    }

    /// Returns a random time for which this node leaves the import to other nodes in its zone. The
    /// time grows with their number, as does the time that a block needs to reach them all.
    /// `local_neighbor_count` is the number of neighbors in this zone that know the object.
    fn import_delay(&mut self, local_neighbor_count: usize) -> Duration {
        if local_neighbor_count == 0 {
            return Duration::ZERO;
        }
        let node_count =
            if self.is_large_mesh() { self.mesh_size } else { local_neighbor_count + 1 } as u64;
        let steps = node_count.ilog2() / 2 + (1 + self.rng.below(node_count)).ilog2();
        IMPORT_DELAY_STEP * steps
            + IMPORT_DELAY_STEP * u32::try_from(self.rng.below(1_000)).unwrap_or(0) / 1_000
    }

    /// Returns the nodes to which this node must forward a pushed block. A block from the origin
    /// goes to all nodes in this zone and to one node in each other zone, which then forwards it
    /// within that zone.
    pub(super) fn forward_targets(
        &self,
        object_id: ObjectId,
        index: u32,
        from: NodeId,
    ) -> Vec<NodeId> {
        let Some(object) = self.objects.get(&object_id) else { return Vec::new() };
        let is_first_receiver = object.views.get(&from).is_some_and(|view| view.is_origin);
        if !is_first_receiver && !self.is_in_remote_zone(from) {
            return Vec::new();
        }
        let mut neighbors_by_zone = BTreeMap::<_, Vec<_>>::new();
        for (node, view) in object.views.iter().filter(|(_, view)| !view.is_origin) {
            if let Some(neighbor) =
                self.neighbors.get(node).filter(|neighbor| neighbor.accepts_pushes())
            {
                neighbors_by_zone.entry(&neighbor.zone).or_default().push((*node, view));
            }
        }
        let zone_lacks_block =
            |zone: &Vec<(NodeId, &NeighborView)>| zone.iter().all(|it| !it.1.have.contains(index));
        let local_zone = neighbors_by_zone
            .remove(&self.zone)
            .filter(|zone| is_first_receiver || zone_lacks_block(zone));
        let remote_zones =
            neighbors_by_zone.values().filter(|zone| is_first_receiver && zone_lacks_block(zone));
        // A neighbor that still waits for an earlier block is better off if it requests this one
        // from whoever has it first.
        let local_targets =
            local_zone.into_iter().flatten().filter(|(_, view)| view.owed.is_empty());
        let local_targets = local_targets.map(|(node, _)| node);
        local_targets.chain(remote_zones.filter_map(|zone| zone_gateway(zone, index))).collect()
    }

    /// Promises the blocks that this node received first to a neighbor that is the first in its
    /// zone to want the object.
    pub(super) fn supply_new_zone(&mut self, now: Instant, object_id: ObjectId, node: NodeId) {
        let Some(neighbor) =
            self.neighbors.get(&node).filter(|it| it.is_remote_zone && it.accepts_pushes())
        else {
            return;
        };
        let Some(object) = self.objects.get_mut(&object_id) else { return };
        let is_in_same_zone =
            |other: &&NodeId| self.neighbors.get(other).is_some_and(|it| it.zone == neighbor.zone);
        if object.views.keys().filter(is_in_same_zone).count() > 1 {
            return;
        }
        let Some(view) = object.views.get_mut(&node).filter(|view| !view.is_origin) else { return };
        let owed = object.received_first.iter().filter(|index| !view.have.contains(*index));
        let owed: Vec<u32> = owed.collect();
        view.owed.extend(&owed);
        object.may_have_work = true;
        owed.into_iter()
            .for_each(|index| self.announce_to(now, object_id, node, index, AnnounceUrgency::Owed));
    }
}

/// Picks the node through which a block enters a zone. The choice is round-robin, except for nodes
/// that lag behind.
fn zone_gateway(zone_members: &[(NodeId, &NeighborView)], index: u32) -> Option<NodeId> {
    let rotation = zone_members
        .iter()
        .cycle()
        .skip(index as usize % zone_members.len().max(1))
        .take(zone_members.len());
    rotation.min_by_key(|(_, view)| view.owed.len() / BACKLOG_MAX).map(|(node, _)| *node)
}
