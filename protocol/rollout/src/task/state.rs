//! The tasks of a rollout, and how far each has come.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use baton_base::codec::Field;
use baton_base::id::{GroupName, NodeId, PermitId, ReleaseId, RolloutId, TaskName};
use baton_base::limits::REASON_BYTES_MAX;
use baton_base::mutant::Mutant;
use baton_base::{mutant, text};
use baton_spec::task::TaskSummary;

/// Task of a rollout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolloutTask {
    /// The task's name, and when it runs.
    #[serde(rename = "title")]
    pub summary: TaskSummary,
    /// Result; `None` until the task has ended.
    pub outcome: Option<TaskOutcome>,
    /// Permit under which the task ran last.
    pub permit: Option<PermitId>,
    /// Progress of a task that runs on each server. The task has succeeded once it has succeeded on
    /// all of them.
    #[serde(rename = "servers", with = "Field::<4>")]
    pub progress: TaskProgress,
}

/// Progress of a task that runs on each server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskProgress {
    /// Servers on which its work is done.
    pub done: BTreeSet<NodeId>,
    /// Server on which it ran last.
    #[serde(rename = "last")]
    pub last_server: Option<NodeId>,
}

/// Result of a task, or of a run of a job.
#[derive(
    Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, derive_more::Display,
)]
pub enum TaskOutcome {
    /// The command exited with code 0, or an admin has declared the work done.
    #[display("succeeded")]
    Succeeded,
    /// The command has ended with another exit code, or could not be started.
    #[display("failed: {reason}")]
    Failed { reason: String },
    /// The command was interrupted, so it is unknown how far it got.
    #[display("interrupted: {reason}")]
    Unknown { reason: String },
}

/// Purpose of a permit for a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskRun {
    /// Rollout that the task belongs to.
    pub rollout: RolloutId,
    pub group: GroupName,
    /// Release that brings the task.
    pub release: ReleaseId,
    pub name: TaskName,
}

impl TaskOutcome {
    /// Returns the outcome with its reason truncated, to leave room for the rest of a message.
    #[must_use]
    pub fn shortened(&self) -> Self {
        let shorten = |reason: &String| text::shorten(reason, REASON_BYTES_MAX / 2);
        match self {
            Self::Succeeded => Self::Succeeded,
            Self::Failed { reason } => Self::Failed { reason: shorten(reason) },
            Self::Unknown { reason } => Self::Unknown { reason: shorten(reason) },
        }
    }
}

impl RolloutTask {
    /// Returns whether the task has failed or was interrupted, so that an admin must decide about
    /// it.
    pub fn is_unsettled(&self) -> bool {
        matches!(&self.outcome, Some(TaskOutcome::Failed { .. } | TaskOutcome::Unknown { .. }))
    }

    /// Records the result on the server that ran the task last; `None` lets it run there again.
    pub(crate) fn end(&mut self, outcome: Option<TaskOutcome>) {
        let server = self.progress.last_server.filter(|_| outcome == Some(TaskOutcome::Succeeded));
        self.progress.done.extend(server);
        // Success on one server leaves a per-server task open: `complete_tasks` ends it once all
        // servers are done.
        self.outcome =
            outcome.filter(|_| server.is_none() || mutant::active(Mutant::TaskServerSkipped));
    }
}
