//! Events about scheduled jobs: one for every run that has not succeeded.

use super::event::{EventKind, MonitorEvent};
use crate::cluster::ClusterState;
use crate::cluster::group::Group;
use crate::cluster::job::{MissedRuns, PastRun, RunResult, ScheduledJob};
use crate::cluster::task::TaskOutcome;
use baton_base::id::{GroupName, LogIndex};

/// Returns the events of the results that the log has recorded after the entry `seen`.
pub(super) fn observe(cluster: &ClusterState, seen: LogIndex) -> Vec<MonitorEvent> {
    let mut events = Vec::new();
    for (name, group) in cluster.groups() {
        for job in group.timetable.jobs.values() {
            let new = job.past.iter().filter(|past| past.index > seen);
            events.extend(new.filter_map(|past| run_event(cluster, (name, group), job, past)));
        }
    }
    events
}

fn run_event(
    cluster: &ClusterState,
    (name, group): (&GroupName, &Group),
    job: &ScheduledJob,
    past: &PastRun,
) -> Option<MonitorEvent> {
    let (job, zone) = (&job.title.name, &group.timetable.zone);
    let time = zone.describe(past.due);
    let (mut server, mut version) = (None, None);
    let (kind, what, detail) = match &past.result {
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
            let what = format!("has skipped its run of {time}");
            (EventKind::JobSkipped, what, "the previous run had not ended")
        }
        RunResult::Missed(MissedRuns { until, count, reason }) => {
            let span = format!("from {time} to {}", zone.describe(*until));
            let what = match count {
                Some(1) => format!("has missed its run of {time}"),
                Some(count) => format!("has missed {count} runs, {span}"),
                None => format!("has missed all runs {span}"),
            };
            (EventKind::JobMissed, what, reason.as_str())
        }
    };
    let (occasion, summary) =
        (format!("{name}/{job}/{}", past.due.0), format!("{name}: the job {job} {what}"));
    let detail = Some(format!("{detail}\nFor its last runs: baton job show {job} -g {name}"));
    let group = Some(name.to_string());
    Some(MonitorEvent {
        detail,
        group,
        server,
        version,
        ..MonitorEvent::new(kind, &occasion, past.at, summary)
    })
}
