//! Chooses between patches and chunks.
//!
//! Only an origin (the node where an object was seeded) makes patches, and only while its link is
//! slower than making them. Other nodes forward the patches that they have received. A neighbor gets
//! patches if it has announced the whole base, and until it has failed to read it.

use super::event::PatchPolicy;
use super::machine::Swarm;
use super::neighbor::SwarmNeighbor;
use super::{ObjectId, SwarmMessage};
use crate::chunk::ChunkSet;
use baton_base::id::NodeId;
use baton_base::mutant::{self, Mutant};

impl Swarm {
    /// Returns whether this node makes patches for the updates that it seeds.
    pub fn prefers_patches(&self) -> bool {
        !self.link_speed.outruns_patches() || self.has_costly_links()
    }

    /// Returns whether bytes matter more than time, because they count against a limit or leave the
    /// zone. All neighbors count, because any receiver passes a block on to the others.
    fn has_costly_links(&self) -> bool {
        self.bandwidth.upload.is_some() || self.neighbors.values().any(SwarmNeighbor::is_costly)
    }

    /// Decides whether `plain_bytes` of an object go to a neighbor as a patch.
    pub(super) fn choose_patch(
        &mut self,
        object_id: ObjectId,
        to: NodeId,
        plain_bytes: u32,
    ) -> Option<PatchPolicy> {
        let object = self.objects.get(&object_id)?;
        let base = object.patch_base?;
        let base_view =
            self.objects.get(&ObjectId { release: base, ..object_id })?.views.get(&to)?;
        if !base_view.have.is_full() || object.views.get(&to)?.refuses_patches {
            return None;
        }
        if !object.is_origin && !mutant::active(Mutant::PatchByAnybody) {
            return Some(PatchPolicy::Forward { base });
        }
        if !self.prefers_patches() {
            return None;
        }
        self.link_speed.record_patchable(plain_bytes);
        (!self.link_speed.is_probing() || self.has_costly_links())
            .then_some(PatchPolicy::Make { base })
    }

    /// Handles a patch whose base is gone or damaged here: the node asks all neighbors for chunks
    /// from now on. The sender is not to blame.
    pub(super) fn on_base_unusable(&mut self, object_id: ObjectId, chunks: ChunkSet, from: NodeId) {
        let Some(object) = self.objects.get_mut(&object_id) else { return };
        let Some(index) = object.blocks.block_of(chunks.first()) else { return };
        object.missing_blocks.drop_promises_of(from);
        if !core::mem::replace(&mut object.refuses_patches, true) {
            let interest = object.interest(object_id, false);
            for to in Vec::from_iter(object.views.keys().copied()) {
                self.send(to, interest.clone());
            }
        }
        self.send(from, SwarmMessage::Refuse { object: object_id, indexes: vec![index] });
        self.end_request(object_id, index, from);
    }
}
