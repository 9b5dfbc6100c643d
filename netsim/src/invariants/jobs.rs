//! Invariant: no run of a scheduled job starts twice or overlaps another run, and each run that
//! does not succeed is reported (rule Jobs).
//!
//! The simulator's only job is due each minute, so the checker needs no schedule.

use std::collections::{BTreeMap, BTreeSet};

use baton_base::time::UnixTime;
use baton_operations::events::event::EventKind;
use baton_operations::events::observer::Observer;
use baton_rollout::job::state::{RunId, RunResult, ScheduledJob};
use baton_rollout::state::ClusterState;
use baton_rollout::task::state::TaskOutcome;

use super::InvariantChecker;
use crate::engine::event::Host;
use crate::host::simulated_host::SimulatedHost;
use crate::run::mesh::group;

/// Seconds by which the log's scheduling of runs may lag behind the leader's clock in a mesh
/// without faults: a minute, plus the time in which a run may begin.
const LAG_MAX: u64 = 120;

/// What really happened to each run, keyed by its due time.
#[derive(Debug, Default)]
pub(super) struct JobHistory {
    started: BTreeMap<u64, Host>,
    succeeded: BTreeSet<u64>,
    /// Runs whose due time has passed in the log, and that have not been reported to admins yet.
    unreported: BTreeSet<u64>,
    /// Runs whose due time has passed in the log, and that no host has started.
    not_started: BTreeSet<u64>,
}

fn job(cluster: &ClusterState) -> Option<&ScheduledJob> {
    cluster.groups().get(&group())?.job_schedule.jobs.values().next()
}

/// Returns the full minutes from `first` to `last`.
fn minutes(first: u64, last: u64) -> impl Iterator<Item = u64> {
    (first.div_ceil(60)..=last / 60).map(|minute| minute * 60)
}

impl InvariantChecker {
    /// Checks a run that `host` is about to start.
    pub(crate) fn check_job_start(&mut self, hosts: &[SimulatedHost], host: Host, id: &RunId) {
        let due = id.due.0;
        self.jobs.not_started.remove(&due);
        if let Some(earlier_host) = self.jobs.started.insert(due, host) {
            self.fail(&format!(
                "rule Jobs: host {host} starts the run at {due} twice, after host {earlier_host}"
            ));
        }
        // By removing a server, an admin states that it is gone.
        let is_running = |machine: &SimulatedHost| {
            machine.job_run.as_ref().is_some_and(|run| run.outcome.is_none())
                && !self.newest_state.removed().contains_key(&machine.config.node)
        };
        if let Some(other_host) = hosts.iter().position(is_running) {
            self.fail(&format!(
                "rule Jobs: host {host} starts the run at {due} beside that of host {other_host}"
            ));
        }
    }

    /// Records how the run of a host has really ended.
    pub(crate) fn record_job_end(&mut self, machine: &SimulatedHost, host: Host) {
        let Some(run) = &machine.job_run else { return };
        if run.outcome == Some(TaskOutcome::Succeeded) {
            self.jobs.succeeded.insert(run.id.due.0);
        }
        let has_release = machine.store.sealed().any(|it| it == run.release);
        if !has_release
            && !machine.has_restored_disk
            && self.newest_state.open_runs().any(|(id, _)| id == run.id)
        {
            self.fail(&format!("rule Jobs: host {host} has deleted the release of its run"));
        }
    }

    /// Returns why the job has not caught up with the clock of the leader, which shows `wall_time`.
    pub(crate) fn job_backlog(&self, wall_time: UnixTime) -> Option<String> {
        let Some(job) = job(&self.newest_state) else {
            return Some("the job is not planned".to_owned());
        };
        if job.decided_until.0 + LAG_MAX < wall_time.0 {
            return Some(format!(
                "the job is decided until {:?}, and it is {wall_time:?}",
                job.decided_until
            ));
        }
        job.run.map(|run| format!("a run is open: {run:?}"))
    }

    /// Returns the number of runs that were started, and the times of those that were not.
    pub(crate) fn job_runs(&self) -> (usize, &BTreeSet<u64>) {
        (self.jobs.started.len(), &self.jobs.not_started)
    }
}

impl JobHistory {
    /// Follows the log from `before` to `after`.
    ///
    /// # Errors
    /// A run is over without success and without an event, or the log has a success that did not
    /// happen.
    pub(super) fn check_transition(
        &mut self,
        before: &ClusterState,
        after: &ClusterState,
    ) -> Result<(), String> {
        let Some((job_before, job)) = job(before).zip(job(after)).filter(|(a, b)| a != b) else {
            return Ok(());
        };
        for due in minutes(job_before.decided_until.0 + 1, job.decided_until.0) {
            self.unreported.insert(due);
            self.not_started.extend(Some(due).filter(|due| !self.started.contains_key(due)));
        }
        let events = Observer::new(before, UnixTime(0)).observe_log(after, UnixTime(0));
        let is_reported = |kind, due: u64| {
            events.iter().any(|event| event.kind == kind && event.key.ends_with(&format!("/{due}")))
        };
        for past_run in job.past_runs.iter().filter(|past| past.index > before.applied()) {
            let due = past_run.due.0;
            let (is_valid, last_due) = match &past_run.result {
                RunResult::Ended(_, TaskOutcome::Succeeded) => (self.succeeded.contains(&due), due),
                RunResult::Ended(..) => (is_reported(EventKind::JobFailed, due), due),
                RunResult::Skipped => (is_reported(EventKind::JobSkipped, due), due),
                RunResult::Missed(missed) => {
                    let none_ran = self.started.range(due..=missed.until.0).next().is_none();
                    (none_ran && is_reported(EventKind::JobMissed, due), missed.until.0)
                }
            };
            if !is_valid {
                return Err(format!("rule Jobs: this is wrong, or has no event: {past_run:?}"));
            }
            self.unreported.retain(|it| !(due..=last_due).contains(it));
        }
        match self.unreported.iter().find(|due| job.run.is_none_or(|run| run.due.0 != **due)) {
            Some(due) => Err(format!("rule Jobs: nobody hears what became of the run at {due}")),
            None => Ok(()),
        }
    }
}
