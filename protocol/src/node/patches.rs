//! Chooses the bases against which a release travels as [patches](baton_mesh::patch).

use std::cmp::Reverse;

use crate::node::Node;
use baton_base::id::ReleaseId;

/// Each base that a neighbor needs costs an index. A server that has missed more deployments gets
/// chunks.
const BASES_MAX: usize = 3;

impl Node {
    /// Returns other releases of the same service that are on this node's disk: first those that a
    /// group runs, and then the newest.
    pub(super) fn patch_bases(&self, release: ReleaseId) -> Vec<ReleaseId> {
        let releases = self.agent.release_manager();
        let service = releases.service_name(release);
        let is_running =
            |id| self.cluster().groups().values().any(|group| group.stable == Some(id));
        let same_service =
            releases.headers().filter(|(_, header)| Some(&header.service) == service);
        let candidates = same_service.map(|(signed, header)| (signed.id(), header.sequence));
        let mut usable =
            Vec::from_iter(candidates.filter(|(id, _)| *id != release && releases.is_staged(*id)));
        usable.sort_by_cached_key(|(id, sequence)| Reverse((is_running(*id), *sequence)));
        usable.into_iter().take(BASES_MAX).map(|(id, _)| id).collect()
    }
}
