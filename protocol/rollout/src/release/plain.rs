//! Plain releases: a file or a directory without a `baton.toml`, which a group shows in its
//! directory.

use crate::group::state::Group;
use crate::state::ClusterState;
use baton_base::id::ReleaseId;

impl ClusterState {
    pub fn is_plain(&self, release: ReleaseId) -> bool {
        self.releases
            .get(&release)
            .is_some_and(|registered| registered.header.source_kind.is_plain())
    }

    /// Returns whether the log allows a plain release for a group. In a group of a kind, or after a
    /// release with a `baton.toml`, files without one are more likely a mistake than an artifact.
    pub fn allows_plain_release(&self, group: &Group) -> bool {
        let active_release = group.active_rollout().map(|rollout| rollout.release);
        group.document.kind.is_none()
            && group.completed.iter().copied().chain(active_release).all(|it| self.is_plain(it))
    }

    /// Returns the release that every reachable server must have, with room for it in its
    /// directory, before the first one switches. Such releases may be as large as the disks. A
    /// rollback waits for nobody.
    pub fn release_needing_room(&self, group: &Group) -> Option<ReleaseId> {
        let release = group.active_rollout().filter(|it| !it.is_rolling_back())?.release;
        let is_artifact = self.is_plain(release) || group.has_activation();
        (is_artifact && !group.completed.contains(&release)).then_some(release)
    }
}
