//! Events about scheduled jobs: one for every run that has not succeeded.

use super::event::{EventKind, MonitorEvent};
use baton_base::id::{GroupName, LogIndex};
use baton_problem::fix::Fix;
use baton_rollout::group::state::Group;
use baton_rollout::job::state::{MissedRuns, PastRun, RunResult, ScheduledJob};
use baton_rollout::state::ClusterState;
use baton_rollout::task::state::TaskOutcome;

/// Returns the events of the results that the log has recorded after the entry `last_seen_index`.
pub(super) fn observe(cluster: &ClusterState, last_seen_index: LogIndex) -> Vec<MonitorEvent> {
    let mut events = Vec::new();
    for (name, group) in cluster.groups() {
        for job in group.job_schedule.jobs.values() {
            let new_runs = job.past_runs.iter().filter(|past_run| past_run.index > last_seen_index);
            events.extend(
                new_runs.filter_map(|past_run| run_event(cluster, (name, group), job, past_run)),
            );
        }
    }
    events
}

fn run_event(
    cluster: &ClusterState,
    (name, group): (&GroupName, &Group),
    job: &ScheduledJob,
    past_run: &PastRun,
) -> Option<MonitorEvent> {
    let (job, zone) = (&job.summary.name, &group.job_schedule.zone);
    let time = zone.describe(past_run.due);
    let (mut server, mut version) = (None, None);
    let (kind, description, detail) = match &past_run.result {
        RunResult::Ended(run, outcome) => {
            let (verb, reason) = match outcome {
                TaskOutcome::Succeeded => return None,
                TaskOutcome::Failed { reason } => ("has failed", reason),
                TaskOutcome::Unknown { reason } => ("was interrupted", reason),
            };
            version = Some(cluster.version_of(run.release));
            let server = server.insert(cluster.node_name(run.node));
            (
                EventKind::JobFailed,
                format!("{verb} on {server} in its run of {time}"),
                reason.as_str(),
            )
        }
        RunResult::Skipped => {
            let description = format!("has skipped its run of {time}");
            (EventKind::JobSkipped, description, "the previous run had not ended")
        }
        RunResult::Missed(MissedRuns { until, count, reason }) => {
            let span = format!("from {time} to {}", zone.describe(*until));
            let description = match count {
                Some(1) => format!("has missed its run of {time}"),
                Some(count) => format!("has missed {count} runs, {span}"),
                None => format!("has missed all runs {span}"),
            };
            (EventKind::JobMissed, description, reason.as_str())
        }
    };
    let (occasion, summary) = (
        format!("{name}/{job}/{}", past_run.due.0),
        format!("{name}: the job {job} {description}"),
    );
    let detail = Some(format!("{detail}\nFor its last runs: {}", Fix::show_job(job, name)));
    let group = Some(name.to_string());
    Some(MonitorEvent {
        detail,
        group,
        server,
        version,
        ..MonitorEvent::new(kind, &occasion, past_run.at, summary)
    })
}
