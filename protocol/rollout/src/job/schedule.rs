//! Finds the jobs that a group should have, and the runs that are open.

use super::state::{DesiredJobs, OpenRun, RunId};
use crate::group::state::Group;
use crate::state::ClusterState;
use baton_base::id::ReleaseId;

impl Group {
    /// Returns the release in service. While two are, this is the older one, because the new one
    /// may still fail. During a rollback, it is the release that the group returns to.
    pub fn release_in_service(&self) -> Option<ReleaseId> {
        let stable = self.stable?;
        let is_running = |release: &ReleaseId| {
            self.members
                .iter()
                .any(|(node, member)| member.running == Some(*release) && self.counts(*node))
        };
        // An aborted rollout may have left its release on all servers.
        let ended_rollouts = self.rollouts.iter().rev().filter(|rollout| rollout.phase.is_over());
        let rollout_releases =
            ended_rollouts.chain(self.active_rollout()).map(|rollout| rollout.release);
        self.active_rollback_target()
            .into_iter()
            .chain([stable])
            .chain(rollout_releases)
            .find(is_running)
            .or(self.stable)
    }
}

impl ClusterState {
    /// Returns the jobs that a group should run, by its release and policy.
    pub fn desired_jobs<'a>(&'a self, group: &'a Group) -> DesiredJobs<'a> {
        let release = group
            .release_in_service()
            .filter(|_| group.document.policy.jobs && group.maintenance().is_none());
        let registered = release.and_then(|release| self.releases.get(&release));
        let summaries = registered.map(|it| it.header.jobs.as_slice()).unwrap_or_default();
        let release = release.filter(|_| !summaries.is_empty());
        DesiredJobs { release, summaries, zone: &group.document.policy.time_zone }
    }

    /// Returns the runs that have not ended, of all groups.
    pub fn open_runs(&self) -> impl Iterator<Item = (RunId, OpenRun)> {
        self.groups.iter().flat_map(|(name, group)| {
            group
                .job_schedule
                .jobs
                .values()
                .filter_map(|job| Some((job.id(name, job.run?.due), job.run?)))
        })
    }
}
