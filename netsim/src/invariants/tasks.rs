//! Invariant: a task of a release, such as a migration, starts only once, unless it has failed or
//! an admin requests it again (rule Tasks). No service starts a release before the tasks that must
//! run first.

use std::collections::{BTreeMap, BTreeSet};

use baton_base::id::{PermitId, ReleaseId, RolloutId, TaskName};
use baton_rollout::log::command::{CloseProof, ClusterCommand};
use baton_rollout::permit::state::Permit;
use baton_rollout::rollout::state::RolloutPhase;
use baton_rollout::state::ClusterState;
use baton_rollout::task::state::{RolloutTask, TaskOutcome, TaskRun};
use baton_spec::task::TaskTime;

use super::InvariantChecker;
use crate::engine::event::Host;
use crate::run::mesh::group;

/// Task of a release.
type TaskKey = (ReleaseId, TaskName);

/// Real progress of all tasks.
#[derive(Debug, Default)]
pub(super) struct TaskHistory {
    /// Permit (the leader's permission to run it) of each task's last start. A task that may start
    /// again has no entry.
    started: BTreeMap<TaskKey, PermitId>,
    failed: BTreeSet<TaskKey>,
    done: BTreeSet<TaskKey>,
}

impl InvariantChecker {
    /// Checks a task that `host` is about to start.
    pub(crate) fn check_task_start(&mut self, host: Host, permit: PermitId, run: &TaskRun) {
        let task = (run.release, run.name.clone());
        self.tasks.failed.remove(&task);
        if let Some(earlier_permit) = self.tasks.started.insert(task, permit) {
            self.fail(&format!(
                "rule Tasks: host {host} starts {} under permit {permit}, and it was started under {earlier_permit}",
                run.name
            ));
        }
    }

    /// Records how a task has really ended.
    pub(crate) fn record_task_end(&mut self, run: &TaskRun, outcome: &TaskOutcome) {
        let task = (run.release, run.name.clone());
        match outcome {
            TaskOutcome::Succeeded => self.tasks.done.insert(task),
            TaskOutcome::Failed { .. } | TaskOutcome::Unknown { .. } => {
                self.tasks.failed.insert(task)
            }
        };
    }
}

/// Returns the result of a rollout's task.
fn outcome(cluster: &ClusterState, id: RolloutId, task: &TaskName) -> Option<TaskOutcome> {
    let rollout = cluster.groups().get(&group())?.rollouts.iter().find(|it| it.id == id)?;
    rollout.tasks.iter().find(|it| it.summary.name == *task)?.outcome.clone()
}

impl TaskHistory {
    /// Follows a committed command between the states `before` and `after`.
    ///
    /// # Errors
    /// A rollout is complete before all its tasks.
    pub(super) fn check_transition(
        &mut self,
        before: &ClusterState,
        after: &ClusterState,
        command: &ClusterCommand,
    ) -> Result<(), String> {
        self.apply_operator_command(before, after, command);
        let rollout = after.groups().get(&group()).and_then(|it| it.rollouts.last());
        let Some(done_rollout) = rollout.filter(|it| it.phase == RolloutPhase::Done) else {
            return Ok(());
        };
        let is_missing = |task: &&RolloutTask| {
            !self.done.contains(&(done_rollout.release, task.summary.name.clone()))
        };
        match done_rollout.tasks.iter().find(is_missing) {
            Some(task) => Err(format!(
                "rule Tasks: {} is done without {}",
                done_rollout.id, task.summary.name
            )),
            None => Ok(()),
        }
    }

    /// Applies the effects of operator commands, unless they were rejected.
    fn apply_operator_command(
        &mut self,
        before: &ClusterState,
        after: &ClusterState,
        command: &ClusterCommand,
    ) {
        let last_rollout = |cluster: &ClusterState| {
            cluster
                .groups()
                .get(&group())
                .and_then(|it| it.rollouts.last())
                .map(|it| (it.id, it.resume_count))
        };
        match command {
            ClusterCommand::SettleTask { rollout, task, is_done, .. }
                if outcome(before, *rollout, task) != outcome(after, *rollout, task) =>
            {
                let rollouts = after.groups().get(&group()).map(|it| it.rollouts.iter());
                let mut rollouts = rollouts.into_iter().flatten();
                let Some(rollout) = rollouts.find(|it| it.id == *rollout) else { return };
                let task = (rollout.release, task.clone());
                if *is_done {
                    self.done.insert(task);
                } else {
                    self.started.remove(&task);
                }
            }
            // A new rollout or a retry repeats what is known to have failed.
            ClusterCommand::CreateRollout(new_rollout)
                if last_rollout(before) != last_rollout(after) =>
            {
                let failed = &self.failed;
                self.started
                    .retain(|task, _| task.0 != new_rollout.release || !failed.contains(task));
            }
            _ => {}
        }
    }

    /// Checks the proof with which the permit of a task was closed.
    pub(super) fn check_close(&self, permit: &Permit, proof: &CloseProof) -> Result<(), String> {
        let Some(run) = permit.task() else { return Ok(()) };
        let task = (run.release, run.name.clone());
        match proof {
            CloseProof::TaskEnded(TaskOutcome::Succeeded) if !self.done.contains(&task) => {
                Err("is closed by the success of a task that has not succeeded".to_owned())
            }
            CloseProof::NeverBegan if self.started.get(&task) == Some(&permit.id) => {
                Err("has started its task, and its holder says that it never began".to_owned())
            }
            _ => Ok(()),
        }
    }

    /// Checks that the tasks which must run before `release` are done when a service starts it.
    pub(super) fn check_service_start(
        &self,
        cluster: &ClusterState,
        host: Host,
        release: ReleaseId,
    ) -> Result<(), String> {
        let header = cluster.releases().get(&release).map(|it| &it.header);
        let tasks = header.into_iter().flat_map(|header| &header.tasks);
        let mut missing_tasks = tasks
            .filter(|it| it.when == TaskTime::Before)
            .filter(|task| !self.done.contains(&(release, task.name.clone())));
        match missing_tasks.next() {
            None => Ok(()),
            Some(task) => Err(format!(
                "rule Tasks: host {host} starts {release:?} before its task {}",
                task.name
            )),
        }
    }
}
