//! A *job* is a command that runs on a cron schedule, each time on one server of the group.

use core::time::Duration;

use serde::{Deserialize, Serialize};

use super::schedule::Schedule;
use baton_base::id::JobName;

/// Job as `baton.toml` defines it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobSpec {
    /// Name, schedule and timeout.
    #[serde(rename = "title")]
    pub summary: JobSummary,
    /// Executable and its arguments. A relative path refers to a file of the release.
    pub command: Vec<String>,
}

/// Part of a job that goes into the release's header, because the leader needs it and may not have
/// the release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobSummary {
    /// Name of the job, unique in its release.
    pub name: JobName,
    /// Times at which the job is due.
    pub schedule: Schedule,
    /// Time that one run may take. After that it is killed.
    pub timeout: Duration,
}
