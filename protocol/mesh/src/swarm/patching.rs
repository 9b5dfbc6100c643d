//! Chooses the form in which a block travels: as a patch, compressed or plain.
//!
//! An origin (the node where an object was seeded) makes patches while its link is slower than
//! making them. Other nodes forward what they have received, and make patches only for a neighbor
//! that comes after they have all blocks. A neighbor gets patches if it has announced the whole
//! base, and until it has failed to read it.

use super::event::{CompressionPolicy, PatchPolicy, UploadPolicy};
use super::machine::Swarm;
use super::neighbor::SwarmNeighbor;
use super::{ObjectId, SwarmMessage};
use crate::chunk::ChunkSet;
use baton_base::id::{NodeId, ReleaseId};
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

    /// Decides how `plain_bytes` of an object go to a neighbor.
    pub(super) fn choose_form(
        &mut self,
        object_id: ObjectId,
        to: NodeId,
        plain_bytes: u32,
    ) -> UploadPolicy {
        let (patch, link) = (self.possible_patch(object_id, to), &self.link_speed);
        let is_costly = self.bandwidth.upload.is_some()
            || self.neighbors.get(&to).is_some_and(SwarmNeighbor::is_costly);
        let object = self.objects.get(&object_id);
        let is_forwarding = object.is_some_and(|object| !object.chooses_form_for(to));
        let is_probe = !is_forwarding && link.is_probing();
        // Only acknowledgments show a link's speed, and a forwarder gets them late. So it follows
        // its senders.
        let arrives_plain = object.is_some_and(|object| {
            object.is_incomplete() && object.progress.bytes_saved_receiving == 0
        });
        let (is_link_fast, makes_patch) =
            (link.outruns_patches(), matches!(patch, Some(PatchPolicy::Make { .. })));
        let is_plain = link.outruns_compressor()
            || (is_probe && is_link_fast)
            || (is_forwarding && arrives_plain);
        let skips_patch = makes_patch && (is_link_fast || is_probe) && !self.has_costly_links();
        if !is_forwarding && (makes_patch || is_link_fast) {
            self.link_speed.record_shortened(plain_bytes);
        }
        UploadPolicy {
            patch: patch.filter(|_| !skips_patch),
            compression: if is_plain && !is_costly {
                CompressionPolicy::ForwardOnly
            } else {
                CompressionPolicy::On
            },
            is_link_fast: is_link_fast && !is_costly,
        }
    }

    fn possible_patch(&self, object_id: ObjectId, to: NodeId) -> Option<PatchPolicy> {
        let object = self.objects.get(&object_id)?;
        object.views.get(&to).filter(|view| !view.refuses_patches)?;
        let neighbor_has = |base: &ReleaseId| {
            let base = self.objects.get(&ObjectId { release: *base, ..object_id });
            base.and_then(|base| base.views.get(&to)).is_some_and(|view| view.have.is_full())
        };
        let may_make = object.chooses_form_for(to) || mutant::active(Mutant::PatchByAnybody);
        match object.patch_bases.iter().copied().find(neighbor_has).filter(|_| may_make) {
            Some(base) => Some(PatchPolicy::Make { base }),
            None => {
                object.received_base.filter(neighbor_has).map(|base| PatchPolicy::Forward { base })
            }
        }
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
