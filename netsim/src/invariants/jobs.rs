//! Rule Jobs: no run of a job starts twice or overlaps another run, and each run that does not
//! succeed is reported.
//!
//! The simulator's only job is due each minute, so the checker needs no schedule.

use std::collections::{BTreeMap, BTreeSet};

use baton_base::time::UnixTime;
use baton_rollout::cluster::ClusterState;
use baton_rollout::cluster::job::{RunId, RunResult, ScheduledJob};
use baton_rollout::cluster::task::TaskOutcome;
use baton_rollout::monitor::event::EventKind;
use baton_rollout::monitor::observer::Observer;

use super::InvariantChecker;
use crate::engine::event::Host;
use crate::host::simulated_host::SimulatedHost;
use crate::run::mesh::group;

/// Seconds by which the decided runs may lag behind the leader's clock in a mesh without faults: a
/// minute, and the time in which a run may begin.
const LAG_MAX: u64 = 120;

/// What really happened to each run, keyed by its due time.
#[derive(Debug, Default)]
pub(super) struct JobHistory {
    started: BTreeMap<u64, Host>,
    succeeded: BTreeSet<u64>,
    /// Runs that the log has passed, and that have not been reported to admins yet.
    unreported: BTreeSet<u64>,
    /// Runs that the log has passed, and that no host has started.
    left_out: BTreeSet<u64>,
}

fn job(cluster: &ClusterState) -> Option<&ScheduledJob> {
    cluster.groups().get(&group())?.timetable.jobs.values().next()
}

/// Returns the full minutes from `first` to `last`.
fn minutes(first: u64, last: u64) -> impl Iterator<Item = u64> {
    (first.div_ceil(60)..=last / 60).map(|minute| minute * 60)
}

impl InvariantChecker {
    /// Checks a run that `host` is about to start.
    pub(crate) fn check_job_start(&mut self, hosts: &[SimulatedHost], host: Host, id: &RunId) {
        let due = id.due.0;
        self.runs.left_out.remove(&due);
        if let Some(earlier) = self.runs.started.insert(due, host) {
            self.fail(&format!(
                "rule Jobs: host {host} starts the run at {due} twice, after host {earlier}"
            ));
        }
        // By removing a server, an admin states that it is gone.
        let is_running = |machine: &SimulatedHost| {
            machine.job_run.as_ref().is_some_and(|run| run.outcome.is_none())
                && !self.newest.removed().contains_key(&machine.config.node)
        };
        if let Some(other) = hosts.iter().position(is_running) {
            self.fail(&format!(
                "rule Jobs: host {host} starts the run at {due} beside that of host {other}"
            ));
        }
    }

    /// Records how the run of a host has really ended.
    pub(crate) fn record_job_end(&mut self, machine: &SimulatedHost, host: Host) {
        let Some(run) = &machine.job_run else { return };
        if run.outcome == Some(TaskOutcome::Succeeded) {
            self.runs.succeeded.insert(run.id.due.0);
        }
        let is_kept = machine.store.sealed().any(|it| it == run.release);
        if !is_kept && !machine.restored && self.newest.open_runs().any(|(id, _)| id == run.id) {
            self.fail(&format!("rule Jobs: host {host} has deleted the release of its run"));
        }
    }

    /// Returns why the job has not caught up with the clock of the leader, which shows `wall`.
    pub(crate) fn job_backlog(&self, wall: UnixTime) -> Option<String> {
        let Some(job) = job(&self.newest) else { return Some("the job is not planned".to_owned()) };
        if job.until.0 + LAG_MAX < wall.0 {
            return Some(format!("the job is decided until {:?}, and it is {wall:?}", job.until));
        }
        job.run.map(|run| format!("a run is open: {run:?}"))
    }

    /// Returns the number of runs that were started, and the times of those that were not.
    pub(crate) fn job_runs(&self) -> (usize, &BTreeSet<u64>) {
        (self.runs.started.len(), &self.runs.left_out)
    }
}

impl JobHistory {
    /// Follows the log from `before` to `after`.
    ///
    /// # Errors
    /// A run is over without success and without an event, or the log has a success that did not
    /// happen.
    pub(super) fn follow(
        &mut self,
        before: &ClusterState,
        after: &ClusterState,
    ) -> Result<(), String> {
        let Some((earlier, job)) = job(before).zip(job(after)).filter(|(a, b)| a != b) else {
            return Ok(());
        };
        for due in minutes(earlier.until.0 + 1, job.until.0) {
            self.unreported.insert(due);
            self.left_out.extend(Some(due).filter(|due| !self.started.contains_key(due)));
        }
        let events = Observer::new(before, UnixTime(0)).observe_log(after, UnixTime(0));
        let is_reported = |kind, due: u64| {
            events.iter().any(|event| event.kind == kind && event.key.ends_with(&format!("/{due}")))
        };
        for past in job.past.iter().filter(|past| past.index > before.applied()) {
            let due = past.due.0;
            let (is_true, last) = match &past.result {
                RunResult::Ended(_, TaskOutcome::Succeeded) => (self.succeeded.contains(&due), due),
                RunResult::Ended(..) => (is_reported(EventKind::JobFailed, due), due),
                RunResult::Skipped => (is_reported(EventKind::JobSkipped, due), due),
                RunResult::Missed(missed) => {
                    let none_ran = self.started.range(due..=missed.until.0).next().is_none();
                    (none_ran && is_reported(EventKind::JobMissed, due), missed.until.0)
                }
            };
            if !is_true {
                return Err(format!("rule Jobs: this is wrong, or has no event: {past:?}"));
            }
            self.unreported.retain(|it| !(due..=last).contains(it));
        }
        match self.unreported.iter().find(|due| job.run.is_none_or(|run| run.due.0 != **due)) {
            Some(due) => Err(format!("rule Jobs: nobody hears what became of the run at {due}")),
            None => Ok(()),
        }
    }
}
