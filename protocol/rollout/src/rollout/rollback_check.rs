//! Rollbacks past a task (rule Judged rollback of `docs/safety.md`).
//!
//! No rollback undoes a task, such as a migration, so the earlier release may no longer work. baton
//! refuses a release that it has seen fail since, and judges any other as it would a new one.

use super::state::{Rollout, RolloutPhase};
use crate::group::state::Group;
use crate::state::ClusterState;
use baton_base::id::{GroupName, ReleaseId};
use baton_base::level::Level;
use baton_base::mutant::{self, Mutant};
use baton_guard::record::GuardResult;
use baton_problem::fix::Fix;
use baton_problem::{Problem, ProblemKind};

impl ClusterState {
    /// Returns whether the active rollout is a rollback that the visit and the error guard judge.
    pub fn is_judged_rollback(&self, group: &Group) -> bool {
        let is_past_task = |rollout: &Rollout| {
            !rollout.is_rolling_back()
                && rollout.previous.is_some()
                && self.describe_tasks_since(group, rollout.release).is_some()
        };
        self.level >= Level::EIGHTH
            && !mutant::active(Mutant::BrokenReleaseReturns)
            && group.is_rolling_back()
            && group.active_rollout().is_some_and(is_past_task)
    }

    /// Returns whether the active rollout gives the users a release that needs no judgment, because
    /// it has served on the same data.
    pub fn is_trusted_rollback(&self, group: &Group) -> bool {
        group.is_rolling_back() && !self.is_judged_rollback(group)
    }

    /// Returns what stands against a return of the group to `release`.
    pub fn rollback_problem(
        &self,
        (name, group): (&GroupName, &Group),
        release: ReleaseId,
    ) -> Option<Problem> {
        let version = self.version_of(release);
        let stop = self.find_failure_since_task(group, release).and_then(|(rollout, failure)| {
            ProblemKind::Rollback
                .blocker(format!(
                    "{version} {failure}, so a rollback would give the users a broken release"
                ))
                .with_topic(format!("{version}:{}", rollout.id))
                .with_fix(Fix::deploy_project(name).hint("best, deploy a correction"))
                .unless_intended(
                    (name, &group.document.intended),
                    "if you have undone the task's work",
                )
        });
        stop.or_else(|| {
            Some(ProblemKind::Rollback.with_message(self.describe_tasks_since(group, release)?))
        })
    }

    /// Finds the last rollout that has seen `release` fail after a task, unless the group has
    /// completed the release since.
    fn find_failure_since_task<'a>(
        &self,
        group: &'a Group,
        release: ReleaseId,
    ) -> Option<(&'a Rollout, String)> {
        // Below this level, no command could lift the refusal.
        if self.level < Level::EIGHTH || mutant::active(Mutant::BrokenReleaseReturns) {
            return None;
        }
        let is_completed =
            |rollout: &Rollout| rollout.release == release && rollout.phase == RolloutPhase::Done;
        let mut later_rollouts = group.rollouts.iter().rev().take_while(|it| !is_completed(it));
        later_rollouts.find_map(|rollout| {
            let has_returned = rollout.is_rolling_back() && group.stable == Some(release);
            let is_left = rollout.previous == Some(release) && !has_returned;
            let has_failed = !rollout.failed_members.is_empty()
                || rollout
                    .observations
                    .error_record
                    .is_some_and(|it| it.result == GuardResult::Failed);
            let failure = match rollout.observations.broken_previous.filter(|_| is_left) {
                Some(count) => {
                    format!("has failed {count} requests since {}", rollout.describe_begun_tasks()?)
                }
                None if rollout.release == release
                    && group.stable != Some(release)
                    && rollout.is_rolling_back()
                    && has_failed =>
                {
                    let tasks = self.describe_tasks_since(group, release)?;
                    format!("has failed in the rollout {} ({tasks})", rollout.id)
                }
                None => return None,
            };
            Some((rollout, failure))
        })
    }
}
