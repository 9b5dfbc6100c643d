//! Jobs of a release: commands that run at set times, each time on one server of the group.

use core::time::Duration;

use serde::{Deserialize, Serialize};

use super::schedule::Schedule;
use baton_base::id::JobName;

/// Job that a release brings, as its `baton.toml` defines it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobSpec {
    /// Name and times of the job.
    pub title: JobSummary,
    /// Program and its arguments. A relative program is a file of the release.
    pub command: Vec<String>,
}

/// Part of a job that the leader needs, which may not have the release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobSummary {
    /// Name of the job, unique in its release.
    pub name: JobName,
    /// Times at which the job is due.
    pub schedule: Schedule,
    /// Time that one run may take. After that it is killed.
    pub timeout: Duration,
}
