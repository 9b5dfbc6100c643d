//! Rejects a rollback to a release that no member has any more.

use crate::cluster::ClusterState;
use crate::cluster::command::{ClusterCommand, NewRollout, RolloutDirection};
use crate::cluster::release::RegisteredRelease;
use crate::coordinator::Coordinator;
use baton_base::id::ReleaseId;
use baton_base::time::Instant;

impl Coordinator {
    /// Returns why a command must be rejected: it rolls back to a release that no member has, so
    /// the rollout would wait forever.
    ///
    /// # Errors
    /// No member is known to have the release, but not all members have had time to report.
    pub fn check_rollback(
        &self,
        now: Instant,
        cluster: &ClusterState,
        command: &ClusterCommand,
    ) -> Result<Option<String>, String> {
        let ClusterCommand::CreateRollout(new) = command else { return Ok(None) };
        let release = cluster.releases().get(&new.release);
        let Some(release) = release.filter(|_| {
            new.direction == RolloutDirection::Back && !self.is_staged_anywhere(new.release)
        }) else {
            return Ok(None);
        };
        if !self.reports.has_waited_for_reports(now) {
            return Err("the new leader does not know yet who has which release".to_owned());
        }
        Ok(Some(self.describe_missing_release(cluster, new, release)))
    }

    fn is_staged_anywhere(&self, release: ReleaseId) -> bool {
        self.reports.nodes_with_release(release).next().is_some()
    }

    fn describe_missing_release(
        &self,
        cluster: &ClusterState,
        new: &NewRollout,
        gone: &RegisteredRelease,
    ) -> String {
        let group = cluster.groups().get(&new.group);
        let earlier = group.into_iter().flat_map(|group| group.rollback_candidates());
        let held = earlier.filter(|release| self.is_staged_anywhere(*release));
        let names = held.filter_map(|release| cluster.releases().get(&release));
        let names: Vec<_> = names.map(|release| release.header.version.to_string()).collect();
        let instead = match names.as_slice() {
            [] => format!("{} has no other release to go back to", new.group),
            names => format!("{} can go back to {}", new.group, names.join(", ")),
        };
        let version = &gone.header.version;
        format!(
            "no server has {version} any more; {instead}. To bring {version} back, seed its directory \
             again: baton release seed DIRECTORY --version {version}"
        )
    }
}
