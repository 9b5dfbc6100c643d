//! Rollouts whose task has broken the previous release (rule No way back of `docs/safety.md`).
//!
//! A rollback would then give all users to the worse release. So the rollout goes on through its
//! stages, and pauses before its end if the new release has a fault, too.

use super::{RolloutEvaluation, RolloutProgress};
use crate::cluster::command::RolloutVerdict;
use crate::cluster::observations::GuardResult;
use crate::cluster::rollout::HoldReason;
use crate::fix::{Fix, explain};
use baton_base::mutant::{self, Mutant};
use baton_guard::request_counts::RequestCount;
use baton_guard::requests::comparison::ReleaseComparison;
use baton_guard::requests::history::{Second, second};
use baton_guard::requests::sequential_test::is_material_difference;

/// What the leader knows about the previous release in one attempt of a rollout.
#[derive(Debug, Default)]
pub(super) struct PreviousRelease {
    /// Second in which this leader first saw that a task had begun.
    task_second: Option<Second>,
    /// Its requests since the task, if that has broken it.
    pub(super) broken: Option<RequestCount>,
    /// Requests of the new release.
    new_requests: RequestCount,
    /// Fault of the new release that would have turned the rollout back.
    pub(super) tolerated_fault: Option<String>,
}

impl PreviousRelease {
    /// Whether the users are better off with the new release, or not clearly worse. Few requests
    /// give rough rates, so a small difference does not turn the rollout around yet.
    pub(super) fn is_no_way_back(&self) -> bool {
        self.broken.is_some_and(|old| !is_material_difference(self.new_requests, old))
    }

    fn fails_more(&self) -> bool {
        self.broken.is_some_and(|old| old.failure_rate() > self.new_requests.failure_rate())
    }
}

impl RolloutEvaluation<'_> {
    /// Updates `state` by the latest requests. Returns whether the release has had enough of them
    /// to be judged by the time before the rollout.
    pub(super) fn judge_previous(
        self,
        comparison: ReleaseComparison<'_>,
        state: &mut PreviousRelease,
    ) -> bool {
        if self.rollout.describe_begun_tasks().is_none() || mutant::active(Mutant::PreviousTrusted)
        {
            return false;
        }
        let task_second = *state.task_second.get_or_insert_with(|| {
            state.broken = self.rollout.observations.broken_previous;
            second(self.now)
        });
        let earlier_finding = state.broken.filter(|_| !comparison.has_previous_recovered());
        state.broken = comparison.broken_previous(task_second).or(earlier_finding);
        let new_requests =
            comparison.history.totals(0).filter(|(it, _)| it.1 == comparison.candidate);
        state.new_requests = new_requests.map(|(_, count)| count).sum();
        if state.broken.is_none() {
            state.tolerated_fault = None;
            return false;
        }
        let (is_worse, has_enough_requests) = comparison.compare_with_time_before();
        if is_worse && state.tolerated_fault.is_none() {
            state.tolerated_fault = Some(format!(
                "{} has failed {} requests, and {} had failed {} before",
                self.new_version(),
                state.new_requests,
                self.cluster.version_of(comparison.previous.release),
                comparison.requests_before
            ));
        }
        has_enough_requests
    }

    /// Turns a verdict that would give the users to a worse release into a pause.
    pub(super) fn keep_better_release(
        self,
        progress: &RolloutProgress,
        verdict: RolloutVerdict,
    ) -> RolloutVerdict {
        let previous = &progress.guard.previous;
        match &verdict {
            RolloutVerdict::Rollback { reason } if previous.fails_more() => {
                self.pause_between_releases(previous, reason).unwrap_or(verdict)
            }
            _ => verdict,
        }
    }

    /// Returns the verdict on a release whose fault was tolerated, once all servers run it.
    pub(super) fn settle_tolerated_fault(
        self,
        progress: &mut RolloutProgress,
    ) -> Option<RolloutVerdict> {
        let fault = progress.guard.previous.tolerated_fault.clone()?;
        // With this result, a resumed rollout is not judged again.
        progress.guard.record.iter_mut().for_each(|record| record.result = GuardResult::Failed);
        Some(self.roll_back_or_pause(fault))
    }

    fn pause_between_releases(
        self,
        previous: &PreviousRelease,
        fault: &str,
    ) -> Option<RolloutVerdict> {
        let (old_version, new_version) =
            (self.cluster.version_of(self.rollout.previous?), self.new_version());
        let reason = format!(
            "baton does not roll back, because {old_version} does worse since {}: it has failed {} requests, and {new_version} {}\n{fault}\nBest, deploy a correction",
            self.rollout.describe_begun_tasks()?,
            previous.broken?,
            previous.new_requests,
        );
        Some(HoldReason::Other.pause(explain(reason).with_fixes([
            Fix::resume(self.name).hint(format!("to keep {new_version}")),
            Fix::manual("to go back, undo the task's work, and then do as baton rollback says"),
        ])))
    }
}
