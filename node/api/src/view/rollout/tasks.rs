//! The tasks of a rollout.

use baton_rollout::rollout::state::Rollout;
use baton_rollout::state::ClusterState;
use baton_rollout::task::state::{RolloutTask, TaskOutcome};
use baton_spec::task::TaskTime;
use serde::{Deserialize, Serialize};

/// Task of a rollout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct TaskView {
    /// Name of the task.
    pub name: String,
    /// Time of the task.
    pub when: TaskTime,
    /// Current state.
    pub state: RolloutTaskState,
    /// Server that runs the task.
    pub node: Option<String>,
    /// Description of the failure or interruption.
    pub reason: Option<String>,
}

/// State of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[cfg_attr(feature = "schemas", schemars(rename = "TaskState"))]
pub enum RolloutTaskState {
    /// The task has not begun yet.
    Waiting,
    /// A server runs the task, or is about to.
    Running,
    /// The task is done.
    Done,
    /// The command has failed.
    Failed,
    /// The command was interrupted, and nobody knows how far it came.
    Interrupted,
}

baton_base::display_as_serialized!(RolloutTaskState);

pub(super) fn task_view(cluster: &ClusterState, rollout: &Rollout, task: &RolloutTask) -> TaskView {
    let permit = cluster.task_permit(&rollout.group).filter(|permit| {
        permit
            .task()
            .is_some_and(|run| (run.release, &run.name) == (rollout.release, &task.summary.name))
    });
    let (state, reason) = match &task.outcome {
        None if permit.is_some() => (RolloutTaskState::Running, None),
        None => (RolloutTaskState::Waiting, None),
        Some(TaskOutcome::Succeeded) => (RolloutTaskState::Done, None),
        Some(TaskOutcome::Failed { reason }) => (RolloutTaskState::Failed, Some(reason.clone())),
        Some(TaskOutcome::Unknown { reason }) => {
            (RolloutTaskState::Interrupted, Some(reason.clone()))
        }
    };
    TaskView {
        name: task.summary.name.to_string(),
        when: task.summary.when,
        state,
        node: permit.map(|permit| cluster.node_name(permit.node)),
        reason,
    }
}
