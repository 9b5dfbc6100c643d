//! Chooses the base against which a release that was seeded here travels as
//! [patches](baton_mesh::patch).

use crate::node::Node;
use baton_base::id::ReleaseId;

impl Node {
    /// Returns the newest release of the same service that a group runs, or else the newest one. It
    /// must be on this node's disk.
    pub(super) fn patch_base(&self, release: ReleaseId) -> Option<ReleaseId> {
        let releases = self.agent.release_manager();
        let service = releases.service_name(release)?;
        let is_running =
            |id| self.cluster().groups().values().any(|group| group.stable == Some(id));
        let same_service = releases.headers().filter(|(_, header)| header.service == *service);
        let candidates = same_service.map(|(signed, header)| (signed.id(), header.sequence));
        let usable = candidates.filter(|(id, _)| *id != release && releases.is_staged(*id));
        usable.max_by_key(|(id, sequence)| (is_running(*id), *sequence)).map(|(id, _)| id)
    }
}
