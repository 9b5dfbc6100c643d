//! Scheduled jobs and their runs, as the log records them.

use core::time::Duration;
use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};

use crate::task::state::TaskOutcome;
use baton_base::codec::Variant;
use baton_base::id::{GroupName, JobName, LogIndex, NodeId, Nonce, ReleaseId};
use baton_base::time::UnixTime;
use baton_spec::job::JobSummary;
use baton_spec::time_zone::TimeZone;

/// How long after its scheduled time a run may still begin. This is enough for a leader election
/// and a second server, and ends before the next minute.
pub const START_DELAY_SECS_MAX: u64 = 45;

/// The scheduled jobs of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobSchedule {
    /// Release from which the jobs run; `None` if the group runs no jobs.
    pub release: Option<ReleaseId>,
    /// Time zone of the schedules.
    pub zone: TimeZone,
    /// Jobs of that release, and some of earlier ones.
    pub jobs: BTreeMap<JobName, ScheduledJob>,
}

/// State of one job in one group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduledJob {
    /// The job's name, schedule and timeout.
    #[serde(rename = "title")]
    pub summary: JobSummary,
    /// Whether further runs are due. False if the release in service does not have the job, or the
    /// group has turned jobs off.
    pub is_planned: bool,
    /// Time up to which every run is decided.
    #[serde(rename = "until")]
    pub decided_until: UnixTime,
    /// Run that has not ended.
    pub run: Option<OpenRun>,
    /// Latest results, oldest first.
    #[serde(rename = "past")]
    pub past_runs: VecDeque<PastRun>,
}

/// Identity of a run: its job and its time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RunId {
    /// Group that runs the job.
    pub group: GroupName,
    pub job: JobName,
    /// Scheduled time of the run.
    pub due: UnixTime,
}

/// Run that the leader has given to a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenRun {
    /// Scheduled time of the run.
    pub due: UnixTime,
    /// Server that runs the job.
    pub node: NodeId,
    /// Release from which the job runs. The server keeps it until the run ends.
    pub release: ReleaseId,
    /// Time limit of the job in that release.
    pub timeout: Duration,
    /// Nonce of the server's `Begin` request, or `None` if the run has not begun.
    #[serde(rename = "begun")]
    pub begin_nonce: Option<Nonce>,
}

/// Result of one run, or of several that were missed together.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PastRun {
    /// Log entry that recorded the result.
    pub index: LogIndex,
    /// Time of that entry.
    pub at: UnixTime,
    /// Scheduled time of the run, or of the first of several.
    pub due: UnixTime,
    pub result: RunResult,
}

/// Result of a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunResult {
    /// The run has begun and is over.
    Ended(OpenRun, TaskOutcome),
    /// The previous run had not ended.
    Skipped,
    /// No server has begun in time.
    Missed(MissedRuns),
}

/// Consecutive runs that did not happen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissedRuns {
    /// Time up to which the runs are missed.
    pub until: UnixTime,
    /// Number of the runs; `None` if there are too many to count.
    pub count: Option<u32>,
    /// The cause, as a message for admins.
    pub reason: String,
}

/// Command about jobs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobCommand {
    /// The leader's decision to update a group's schedule from its release and policy.
    Plan(GroupName),
    /// Decision of the leader about a run.
    Decide(RunId, RunDecision),
    /// A report from the server that the run is assigned to. The nonce is that of its `Begin`
    /// request.
    Report(RunId, Nonce, RunReport),
}

/// Decision of the leader about a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunDecision {
    /// Gives the run to this server, unless another one has begun.
    Assign(NodeId),
    /// Skips the run, because the previous one is still running.
    Skip,
    /// Records that the run, and maybe later ones, did not happen.
    Miss(MissedRuns),
    /// Ends a run whose server will not report, for this reason.
    GiveUp(String),
}

/// A server's report about its run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunReport {
    /// The server starts the job if this entry reaches it in time.
    Begin,
    /// The entry that lets the run begin came too late. The server has not started the job, and
    /// never will under this nonce.
    Return,
    /// The job has ended.
    End(TaskOutcome),
    /// Background processes that the run left behind were killed. Holds their release and the
    /// reason. The nonce is ignored.
    Killed(#[serde(with = "Variant::<5>")] (ReleaseId, String)),
}

/// Jobs that a group should run.
#[derive(Clone, Copy, Debug)]
pub struct DesiredJobs<'a> {
    /// Release from which they run.
    pub release: Option<ReleaseId>,
    /// Names and schedules.
    pub summaries: &'a [JobSummary],
    /// Time zone of the group.
    pub zone: &'a TimeZone,
}

impl JobSchedule {
    /// Returns whether the schedule already has the `desired` jobs.
    pub fn is_up_to_date(&self, desired: DesiredJobs<'_>) -> bool {
        self.release == desired.release && (self.release.is_none() || self.zone == *desired.zone)
    }

    /// Returns whether `job` is among the `desired` jobs with the same schedule.
    pub fn is_unchanged(&self, job: &ScheduledJob, desired: DesiredJobs<'_>) -> bool {
        let is_same = |summary: &JobSummary| {
            summary.name == job.summary.name && summary.schedule == job.summary.schedule
        };
        job.is_planned && self.zone == *desired.zone && desired.summaries.iter().any(is_same)
    }

    /// Returns the next time at which a job is due.
    pub fn next_due(&self, job: &ScheduledJob) -> Option<UnixTime> {
        job.is_planned
            .then(|| job.summary.schedule.times_after(job.decided_until, &self.zone).next())?
    }
}

impl ScheduledJob {
    /// Returns the times of the last runs that were interrupted on `node`.
    pub fn interrupted_on(&self, node: NodeId) -> impl Iterator<Item = UnixTime> {
        let is_interrupted_here = move |past_run: &&PastRun| matches!(&past_run.result, RunResult::Ended(run, TaskOutcome::Unknown { .. }) if run.node == node);
        self.past_runs.iter().filter(is_interrupted_here).map(|it| it.due)
    }

    /// Returns the id of the run at `due`.
    pub fn id(&self, group: &GroupName, due: UnixTime) -> RunId {
        RunId { group: group.clone(), job: self.summary.name.clone(), due }
    }
}
