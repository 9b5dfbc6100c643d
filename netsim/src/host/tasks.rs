//! Model of the tasks of releases, such as migrations. A task survives a crash of its daemon, but
//! not of its machine. Each run is identified by its permit: the leader's permission to run it.

use core::time::Duration;

use baton_base::id::PermitId;
use baton_protocol::node::Input;
use baton_rollout::task::agent::TaskAction;
use baton_rollout::task::state::{TaskOutcome, TaskRun};

use crate::engine::event::{Event, Host};
use crate::engine::world::World;
use crate::faults::triggered_actions::TriggerEvent;
use crate::run::mesh::site;

const TASK_DURATION_MAX: Duration = Duration::from_secs(12);

/// Longest time that the runtime takes to look up a task after a restart of the daemon.
const LOOKUP_DELAY_MAX: Duration = Duration::from_millis(200);

/// Task that a host has started.
#[derive(Clone, Debug)]
pub(crate) struct HostTask {
    run: TaskRun,
    /// Result; `None` while the task runs.
    outcome: Option<TaskOutcome>,
}

impl World {
    /// Carries out an action of the daemon of `host`.
    pub(crate) fn apply_task_action(&mut self, host: Host, action: TaskAction) {
        self.note(&format!("host {host} task {action:?}"));
        match action {
            TaskAction::Start(permit, run) => {
                self.tally.record("task started");
                if run.group != site() {
                    self.checker.check_task_start(host, permit, &run);
                }
                self.hosts[host].tasks.insert(permit, HostTask { run, outcome: None });
                let duration = self.random_up_to(TASK_DURATION_MAX);
                self.schedule_in(duration, Event::TaskEnds { host, permit });
                self.fire_triggers(TriggerEvent::TaskStarted(host));
            }
            TaskAction::Find(permit, _) => {
                self.tally.record("task looked for after a restart");
                let delay = self.random_up_to(LOOKUP_DELAY_MAX);
                self.schedule_in(delay, Event::TaskFound { host, permit });
            }
        }
    }

    /// Ends a task, unless its machine went down. One in six fails.
    pub(crate) fn finish_task(&mut self, host: Host, permit: PermitId) {
        let fails = self.rng.chance(1, 6);
        let Some(task) = self.hosts[host].tasks.get_mut(&permit) else { return };
        let outcome = match fails {
            true => TaskOutcome::Failed { reason: "exit code 1".to_owned() },
            false => TaskOutcome::Succeeded,
        };
        task.outcome = Some(outcome.clone());
        let run = task.run.clone();
        if run.group != site() {
            self.checker.record_task_end(&run, &outcome);
            let sequence = super::users::sequence_of(&self.catalog, run.release);
            let is_migration = !fails && run.name.as_str() == "migrate";
            self.conditions.migrated_to =
                self.conditions.migrated_to.max(sequence.filter(|_| is_migration));
        } else if !fails {
            self.checker.site.task_successes.insert((run.release, self.hosts[host].config.node));
        }
        self.note(&format!("host {host} task under {permit} has {outcome}"));
        self.feed(host, Input::TaskEnded(permit, outcome));
    }

    /// Tells the daemon how a task has ended, unless it still runs.
    pub(crate) fn report_found_task(&mut self, host: Host, permit: PermitId) {
        let outcome = match self.hosts[host].tasks.get(&permit) {
            Some(HostTask { outcome: None, .. }) => return,
            Some(HostTask { outcome: Some(outcome), .. }) => outcome.clone(),
            None => {
                self.tally.record("task interrupted");
                TaskOutcome::Unknown { reason: "its server went down".to_owned() }
            }
        };
        self.feed(host, Input::TaskEnded(permit, outcome));
    }
}
