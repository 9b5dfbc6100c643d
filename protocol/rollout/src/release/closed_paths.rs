//! URL paths that stay closed to visitors after a rollback.
//!
//! A release can close paths of its site, such as `vendor`. An admin who rolls back because of a
//! bug does not mean to publish them again.

use std::collections::{BTreeMap, BTreeSet};

use crate::state::ClusterState;
use baton_base::id::{GroupName, ReleaseId};

/// For each release, the paths that later releases have closed. They apply in addition to the
/// release's own list.
pub type InheritedClosedPaths = BTreeMap<ReleaseId, BTreeSet<String>>;

impl ClusterState {
    /// Returns the paths that later releases close, for each release that the group can roll back
    /// to.
    ///
    /// Only completed rollouts count. A release that closes the front page by mistake must not
    /// break its own rollback.
    pub fn inherited_closed_paths(&self, name: &GroupName) -> InheritedClosedPaths {
        let completed_releases =
            self.groups.get(name).into_iter().flat_map(|group| &group.completed);
        let headers =
            completed_releases.filter_map(|id| Some((*id, &self.releases.get(id)?.header)));
        let mut paths_by_release = InheritedClosedPaths::new();
        for (_, later_header) in
            headers.clone().filter(|(_, header)| !header.blocked_paths.is_empty())
        {
            let earlier_headers = headers.clone().filter(|(_, header)| {
                header.service == later_header.service && header.sequence < later_header.sequence
            });
            earlier_headers.for_each(|(id, _)| {
                paths_by_release
                    .entry(id)
                    .or_default()
                    .extend(later_header.blocked_paths.iter().cloned())
            });
        }
        paths_by_release
    }
}

#[cfg(test)]
mod tests {
    use crate::tests::TestCluster;

    #[test]
    fn only_a_completed_release_closes_paths_for_the_earlier_ones() {
        let mut mesh = TestCluster::new(2, "1");
        mesh.complete();
        let earlier = mesh.new_release;
        let closing =
            mesh.register_changed(7, |header| header.blocked_paths = vec!["vendor".to_owned()]);
        mesh.roll_out(closing);
        assert!(mesh.cluster.inherited_closed_paths(&mesh.group).is_empty());
        mesh.complete();
        let closed = mesh.cluster.inherited_closed_paths(&mesh.group);
        assert_eq!(closed[&earlier], ["vendor".to_owned()].into());
        assert!(!closed.contains_key(&closing));
    }
}
