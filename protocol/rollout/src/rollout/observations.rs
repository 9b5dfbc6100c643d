//! Draws conclusions from what the leader has observed during a rollout, such as whether a new
//! rollout may replace it.

use super::state::{Rollout, RolloutObservations, RolloutPhase};
use crate::group::state::Group;
use crate::state::ClusterState;
use crate::task::state::{RolloutTask, TaskOutcome};
use baton_base::id::{LogIndex, ReleaseId};
use baton_base::mutant::{self, Mutant};
use baton_guard::alarm::AlarmKind;
use baton_spec::intended::IntendedResponses;

impl Rollout {
    /// Stores the observations of a decision. During a rollback they have no error record, so the
    /// previous record is kept.
    pub(crate) fn record_observations(&mut self, observations: &RolloutObservations) {
        self.observations = RolloutObservations {
            error_record: observations.error_record.or(self.observations.error_record),
            broken_previous: observations.broken_previous.or_else(|| {
                self.observations.broken_previous.filter(|_| observations.error_record.is_none())
            }),
            ..observations.clone()
        };
    }

    /// Names the tasks that have begun, such as "the task migrate". No rollback undoes their work.
    pub fn describe_begun_tasks(&self) -> Option<String> {
        let begun = self.tasks.iter().filter(|task| task.permit.is_some());
        let names = Vec::from_iter(begun.map(|task| task.summary.name.as_str()));
        let noun = if names.len() == 1 { "task" } else { "tasks" };
        (!names.is_empty()).then(|| format!("the {noun} {}", names.join(", ")))
    }

    /// Returns the reason of the rollback, with the tasks past which it goes.
    pub fn describe_rollback(&self) -> Option<String> {
        let tasks =
            self.describe_begun_tasks().map(|it| format!("\nThe rollback does not undo {it}"));
        Some(self.rollback_reason()?.clone() + &tasks.unwrap_or_default())
    }

    /// Returns the log index at which the rollout was started or last resumed. Only later crashes
    /// count against the release.
    pub fn attempt_start_index(&self) -> LogIndex {
        self.id.0.max(self.resumed_at)
    }
}

impl ClusterState {
    /// Returns the responses that a release declares as intentional.
    pub fn intended_responses(&self, release: ReleaseId) -> &IntendedResponses {
        static EMPTY: IntendedResponses = IntendedResponses(Vec::new());
        self.releases
            .get(&release)
            .map_or(&EMPTY, |registered| &registered.header.intended_responses)
    }

    /// Returns whether the active rollout has failed or never became ready, so that a rollout with
    /// a fix may replace it.
    pub fn awaits_fix(&self, group: &Group) -> bool {
        let Some(rollout) = group.active_rollout() else {
            return false;
        };
        // A rollout is not replaced while one of its tasks runs, or has an unknown outcome.
        if self.task_permit(&rollout.group).is_some()
            || rollout.tasks.iter().any(has_unknown_outcome)
        {
            return false;
        }
        match rollout.phase {
            _ if mutant::active(Mutant::AnyRolloutReplaced) => true,
            RolloutPhase::Paused { is_manual: false, .. } => {
                rollout.observations.has_failed
                    || rollout.tasks.iter().any(RolloutTask::is_unsettled)
            }
            // A blocked rollout may be replaced if it is the group's first, if it has failed, or if
            // most servers fail their probe.
            RolloutPhase::Blocked { .. } => {
                group.stable.is_none()
                    || rollout.observations.has_failed
                    || group.health.alarms.contains_key(&AlarmKind::SharedFailure)
            }
            _ => false,
        }
    }

    /// Returns the active rollout if it blocks a new rollout of `release`. `None` means any new
    /// release.
    pub fn conflicting_rollout<'a>(
        &self,
        group: &'a Group,
        release: Option<ReleaseId>,
    ) -> Option<&'a Rollout> {
        // A catch-up rollout (for servers that missed an earlier one) yields unless a task is
        // running or has an unknown outcome. Any other rollout yields only if it has failed, and
        // the new one brings another release or other settings.
        let is_replaceable = |rollout: &Rollout| match rollout.is_catch_up {
            true => {
                self.task_permit(&rollout.group).is_none()
                    && !rollout.tasks.iter().any(has_unknown_outcome)
            }
            false => {
                (Some(rollout.release) != release || group.settings.newest != group.last_settings())
                    && self.awaits_fix(group)
            }
        };
        group.active_rollout().filter(|it| !is_replaceable(it))
    }
}

/// Returns whether the outcome of a task is unknown, which leaves the state of the database unknown
/// too.
fn has_unknown_outcome(task: &RolloutTask) -> bool {
    matches!(task.outcome, Some(TaskOutcome::Unknown { .. }))
}
