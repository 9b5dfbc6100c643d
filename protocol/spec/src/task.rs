//! A *task* is a command, such as a database migration, that runs once before or after a rollout,
//! on one server or on each.

use core::time::Duration;

use serde::{Deserialize, Serialize};

use baton_base::codec::Field;
use baton_base::id::TaskName;

/// Task as `baton.toml` defines it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskSpec {
    /// Name of the task, and when it runs.
    #[serde(rename = "title")]
    pub summary: TaskSummary,
    /// Executable and its arguments. A relative path refers to a file of the release.
    pub command: Vec<String>,
    /// Time that the task may take. After that it is killed.
    pub timeout: Duration,
}

/// Part of a task that servers without the release need, too.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemas", schemars(rename = "TaskTitle"))]
pub struct TaskSummary {
    /// Name of the task, unique in its release.
    pub name: TaskName,
    /// Time of the task.
    pub when: TaskTime,
    /// Whether the task runs once on each server, instead of once for the group.
    #[serde(default, with = "Field::<4>")]
    #[cfg_attr(feature = "schemas", schemars(with = "bool"))]
    pub each_server: bool,
}

/// Time of a task in the rollout of its release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum TaskTime {
    /// Before any server runs the release.
    Before,
    /// When all servers run the release.
    After,
}

baton_base::display_as_serialized!(TaskTime);
