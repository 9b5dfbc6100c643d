//! Model of the runs of a scheduled job. A run survives a crash of its daemon, but not of its
//! machine.

use core::time::Duration;

use baton_base::id::ReleaseId;
use baton_protocol::node::Input;
use baton_rollout::job::agent::JobAction;
use baton_rollout::job::state::RunId;
use baton_rollout::task::state::TaskOutcome;

use crate::engine::event::{Event, Host};
use crate::engine::world::World;
use crate::faults::triggered_actions::TriggerEvent;

/// Longest time that a usual run takes.
const USUAL_DURATION_MAX: Duration = Duration::from_secs(12);

/// Longest time that the runtime takes to look up a run after a restart of the daemon.
const LOOKUP_DELAY_MAX: Duration = Duration::from_millis(200);

/// Last run that a host has started.
#[derive(Clone, Debug)]
pub(crate) struct HostJobRun {
    pub(crate) id: RunId,
    pub(crate) release: ReleaseId,
    /// Result; `None` while the job runs.
    pub(crate) outcome: Option<TaskOutcome>,
}

impl World {
    /// Carries out a job action of the daemon of `host`. One run in four lasts until its timeout.
    pub(crate) fn apply_job_action(&mut self, host: Host, action: JobAction) {
        self.note(&format!("host {host} job {action:?}"));
        match action {
            JobAction::Start(run_id, release) => {
                self.tally.record("job started");
                self.checker.check_job_start(&self.hosts, host, &run_id);
                self.hosts[host].job_run =
                    Some(HostJobRun { id: run_id.clone(), release, outcome: None });
                let timeout = self.mesh.job_timeout.unwrap_or_default();
                let duration = if self.rng.chance(1, 4) {
                    timeout
                } else {
                    self.random_up_to(USUAL_DURATION_MAX)
                };
                self.schedule_in(duration.min(timeout), Event::JobEnds { host, id: run_id });
                self.fire_triggers(TriggerEvent::JobStarted(host));
            }
            JobAction::Find(run_id, _) => {
                self.tally.record("job looked for after a restart");
                let delay = self.random_up_to(LOOKUP_DELAY_MAX);
                self.schedule_in(delay, Event::JobFound { host, id: run_id });
            }
        }
    }

    /// Ends a run, unless its machine went down. One in six fails.
    pub(crate) fn finish_job(&mut self, host: Host, run_id: RunId) {
        let outcome = match self.rng.chance(1, 6) {
            true => TaskOutcome::Failed { reason: "exit code 1".to_owned() },
            false => TaskOutcome::Succeeded,
        };
        let Some(run) = self.hosts[host].job_run.as_mut().filter(|run| run.id == run_id) else {
            return;
        };
        run.outcome = Some(outcome.clone());
        self.checker.record_job_end(&self.hosts[host], host);
        self.note(&format!("host {host} job at {:?} has {outcome}", run_id.due));
        self.feed(host, Input::JobEnded(run_id, outcome));
    }

    /// Tells the daemon how a run has ended, unless the job still runs.
    pub(crate) fn report_found_job(&mut self, host: Host, run_id: RunId) {
        let outcome = match self.hosts[host].job_run.as_ref().filter(|run| run.id == run_id) {
            Some(HostJobRun { outcome: None, .. }) => return,
            Some(HostJobRun { outcome: Some(outcome), .. }) => outcome.clone(),
            None => {
                self.tally.record("job interrupted");
                TaskOutcome::Unknown { reason: "its server went down".to_owned() }
            }
        };
        self.feed(host, Input::JobEnded(run_id, outcome));
    }
}
