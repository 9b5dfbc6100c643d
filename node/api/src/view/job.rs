//! View of scheduled jobs and their latest runs.

use crate::fix::Fix;
use crate::shell::suggest;

use baton_base::id::GroupName;
use baton_base::time::UnixTime;
use baton_rollout::group::state::Group;
use baton_rollout::job::state::{OpenRun, PastRun, RunResult, ScheduledJob};
use baton_rollout::state::ClusterState;
use baton_rollout::task::state::TaskOutcome;
use serde::{Deserialize, Serialize};

/// Scheduled job of a group.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct JobView {
    /// Group that runs the job.
    pub group: String,
    /// Name of the job.
    pub name: String,
    /// Schedule, in the syntax of cron.
    pub schedule: String,
    /// Time zone of the schedule.
    pub time_zone: String,
    /// Time of the next run; `None` if the group has turned jobs off, or its release no longer has this one.
    pub next: Option<ScheduledTime>,
    /// Whether runs are decided far into the future, because the clock of a leader was ahead. The job does not run until then.
    pub is_ahead: bool,
    /// Latest runs, the newest first.
    pub runs: Vec<RunView>,
}

/// Time that a schedule names.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ScheduledTime {
    /// Seconds since 1970.
    pub at: UnixTime,
    /// Date and time in the group's time zone.
    pub local: String,
}

/// Run of a job, or several that were missed together.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct RunView {
    /// Time at which the run was due; of several, the first.
    pub due: ScheduledTime,
    /// Result of the run.
    pub state: RunState,
    /// Server that has the run.
    pub server: Option<String>,
    /// Version of the release from which the job runs.
    pub version: Option<String>,
    /// Time at which the result was recorded, in seconds since 1970.
    pub ended_at: Option<UnixTime>,
    /// Cause, unless the run has succeeded. It may have the last lines of the job's output.
    pub reason: Option<String>,
}

/// State of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum RunState {
    /// A server runs the job, or is about to.
    Running,
    /// The command has ended with exit code 0.
    Succeeded,
    /// The command has ended with another exit code, or could not be started.
    Failed,
    /// The command was killed, or its server went down.
    Interrupted,
    /// The previous run had not ended.
    Skipped,
    /// No server has begun in time.
    Missed,
}

baton_base::display_as_serialized!(RunState);

/// A job is reported as a problem if its runs are already settled for more than this far into the
/// future. A smaller lead counts as clock skew between two leaders.
const CLOCK_SKEW_SECONDS_MAX: u64 = 3_600;

/// How long an unsuccessful run is a problem in `baton status`. Without a limit, a monthly job
/// would hide all other problems.
const FAILURE_RETENTION_SECONDS: u64 = 24 * 3_600;

impl JobView {
    /// Returns the last finished run if it is recent and did not succeed. Skipped and running runs
    /// are ignored.
    fn recent_failure(&self, now: UnixTime) -> Option<&RunView> {
        let has_result =
            |run: &&RunView| !matches!(run.state, RunState::Running | RunState::Skipped);
        let last_run = self.runs.iter().find(has_result).filter(|_| self.next.is_some())?;
        let is_recent = now.0.saturating_sub(last_run.ended_at?.0) < FAILURE_RETENTION_SECONDS;
        (is_recent && last_run.state != RunState::Succeeded).then_some(last_run)
    }

    /// Describes what an admin should do about the job, if anything.
    pub(super) fn problem(&self, now: UnixTime) -> Option<String> {
        let Self { group, name, .. } = self;
        if let Some(next) = self.next.as_ref().filter(|_| self.is_ahead) {
            return Some(format!(
                "the job {name} does not run until {}, because the clock of a leader was ahead. To let it run from now on: \
                 {}, and then --jobs on",
                next.local,
                suggest(Fix::set_group(group).option("--jobs", "off"))
            ));
        }
        let RunView { due, state, .. } = self.recent_failure(now)?;
        let verb = if *state == RunState::Failed { "has" } else { "was" };
        Some(format!(
            "the run of the job {name} at {} {verb} {state}: {}",
            due.local,
            suggest(Fix::show_job(name, group))
        ))
    }
}

pub fn group_jobs(
    cluster: &ClusterState,
    (name, group): (&GroupName, &Group),
    now: UnixTime,
) -> Vec<JobView> {
    let timetable = &group.job_schedule;
    let scheduled_time = |at| ScheduledTime { at, local: timetable.zone.describe(at) };
    let run_view = |due, state, run: Option<&OpenRun>| RunView {
        due: scheduled_time(due),
        state,
        server: run.map(|run| cluster.node_name(run.node)),
        version: run.map(|run| cluster.version_of(run.release)),
        ended_at: None,
        reason: None,
    };
    let past_view = |past_run: &PastRun| {
        let (state, run, reason) = match &past_run.result {
            RunResult::Ended(run, TaskOutcome::Succeeded) => (RunState::Succeeded, Some(run), None),
            RunResult::Ended(run, TaskOutcome::Failed { reason }) => {
                (RunState::Failed, Some(run), Some(reason.clone()))
            }
            RunResult::Ended(run, TaskOutcome::Unknown { reason }) => {
                (RunState::Interrupted, Some(run), Some(reason.clone()))
            }
            RunResult::Skipped => {
                (RunState::Skipped, None, Some("the previous run had not ended".to_owned()))
            }
            RunResult::Missed(missed) if missed.until > past_run.due => {
                let until = timetable.zone.describe(missed.until);
                (RunState::Missed, None, Some(format!("all runs until {until}: {}", missed.reason)))
            }
            RunResult::Missed(missed) => (RunState::Missed, None, Some(missed.reason.clone())),
        };
        RunView { ended_at: Some(past_run.at), reason, ..run_view(past_run.due, state, run) }
    };
    let view = |job: &ScheduledJob| {
        let open_run = job.run.iter().map(|run| run_view(run.due, RunState::Running, Some(run)));
        JobView {
            group: name.to_string(),
            name: job.summary.name.to_string(),
            schedule: job.summary.schedule.to_string(),
            time_zone: timetable.zone.name.clone(),
            next: timetable.next_due(job).map(scheduled_time),
            is_ahead: job.decided_until.0 > now.0.saturating_add(CLOCK_SKEW_SECONDS_MAX),
            runs: open_run.chain(job.past_runs.iter().rev().map(past_view)).collect(),
        }
    };
    timetable.jobs.values().map(view).collect()
}

pub fn jobs(cluster: &ClusterState, now: UnixTime) -> Vec<JobView> {
    cluster.groups().iter().flat_map(|group| group_jobs(cluster, group, now)).collect()
}
