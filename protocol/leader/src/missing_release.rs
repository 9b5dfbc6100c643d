//! Rejects a rollout of a release that no member has any more.

use crate::Coordinator;
use baton_base::id::ReleaseId;
use baton_base::time::Instant;
use baton_problem::fix::Fix;
use baton_rollout::log::command::{ClusterCommand, NewRollout};
use baton_rollout::release::state::RegisteredRelease;
use baton_rollout::rollout::state::RolloutDirection;
use baton_rollout::state::ClusterState;

/// Whether servers may have deleted a release that awaits its rollout. The seed of any other
/// release has it, even if its report is still on the way.
fn may_be_pruned(cluster: &ClusterState, release: &RegisteredRelease) -> bool {
    let (id, header) = (release.signed.id(), &release.header);
    let is_later = |other: &RegisteredRelease| {
        other.header.service == header.service && other.registered_at > release.registered_at
    };
    header.source_kind.is_plain()
        && (cluster.releases().values().any(is_later)
            || cluster.groups().values().any(|group| group.seeded_ahead.contains(&id)))
}

impl Coordinator {
    /// Returns why a command must be rejected: it names a release that no member has, so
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
        let ClusterCommand::CreateRollout(new_rollout) = command else { return Ok(None) };
        let release = cluster.releases().get(&new_rollout.release);
        let Some(release) = release.filter(|release| {
            (new_rollout.direction == RolloutDirection::Back || may_be_pruned(cluster, release))
                && !self.is_staged_anywhere(new_rollout.release)
        }) else {
            return Ok(None);
        };
        if !self.reports.has_waited_for_reports(now) {
            return Err("the new leader does not know yet who has which release".to_owned());
        }
        Ok(Some(self.describe_missing_release(cluster, new_rollout, release)))
    }

    fn is_staged_anywhere(&self, release: ReleaseId) -> bool {
        self.reports.nodes_with_release(release).next().is_some()
    }

    fn describe_missing_release(
        &self,
        cluster: &ClusterState,
        new_rollout: &NewRollout,
        missing_release: &RegisteredRelease,
    ) -> String {
        let group = cluster.groups().get(&new_rollout.group);
        let rollback_candidates = group.into_iter().flat_map(|group| group.rollback_candidates());
        let staged_candidates =
            rollback_candidates.filter(|release| self.is_staged_anywhere(*release));
        let releases = staged_candidates.filter_map(|release| cluster.releases().get(&release));
        let versions: Vec<_> = releases.map(|release| release.header.version.to_string()).collect();
        let alternatives = match versions.as_slice() {
            [] => format!("{} has no other release to go back to", new_rollout.group),
            names => format!("{} can go back to {}", new_rollout.group, names.join(", ")),
        };
        let version = &missing_release.header.version;
        if missing_release.header.source_kind.is_plain()
            && !cluster.is_fetched_by(&new_rollout.group, new_rollout.release)
            && !group.is_some_and(|group| group.completed.contains(&new_rollout.release))
        {
            return format!(
                "no server has {version} any more; {alternatives}. To bring its files back, \
                 deploy them as a new version"
            );
        }
        format!(
            "no server has {version} any more; {alternatives}. To bring {version} back, seed its \
             directory again: {}",
            Fix::seed("DIRECTORY", version)
        )
    }
}
