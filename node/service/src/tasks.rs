//! Runs the tasks and jobs of releases on this server. Such a command survives a restart of the
//! daemon, and the next daemon recovers its outcome.

use std::path::{Path, PathBuf};

use baton_base::failpoint::{self, Failpoint};
use baton_base::id::{GroupName, ReleaseId};
use baton_base::limits::JOB_STOP_TIMEOUT;
use baton_rollout::job::agent::JobAction;
use baton_rollout::task::agent::TaskAction;
use baton_rollout::task::state::{TaskOutcome, TaskRun};
use tokio::time::{Instant, sleep_until};

use super::launch::{Launcher, TaskLaunch, TaskTrigger};
use super::leftovers;
use super::secrets::SecretRedactor;
use super::shim::client::{ServiceHandle, ShimCommand, ShimError, ShimUpdate};
use super::shim::message::{ExitReport, ProcessExit, ShimServiceState, StartParams};
use super::supervisor::unit::UnitSupervisor;

/// Directory for the shims that run tasks, next to the state directories of the services. No group
/// can have this name.
const TASKS_DIR: &str = ".tasks";

/// Signal (SIGTERM) that a task gets after its timeout, and its grace period.
const STOP_SIGNAL_AND_GRACE: (i32, std::time::Duration) = (15, JOB_STOP_TIMEOUT);

pub enum TaskRunner {
    /// A dedicated shim for each task. The path is the daemon's run directory.
    Shim(ShimCommand, PathBuf),
    /// systemd, with the settings of the group's service.
    Unit(Box<UnitSupervisor>),
}

/// Request to run a task or a job, or to recover its outcome.
pub struct TaskRunRequest {
    pub(crate) group: GroupName,
    trigger: TaskTrigger,
    release: ReleaseId,
    /// Whether no daemon has started the command yet.
    is_new: bool,
}

impl From<TaskAction> for TaskRunRequest {
    fn from(action: TaskAction) -> Self {
        let is_new = matches!(action, TaskAction::Start(..));
        let (TaskAction::Start(permit, run) | TaskAction::Find(permit, run)) = action;
        let TaskRun { group, release, name, .. } = run;
        Self { group, trigger: TaskTrigger::Task(permit, name), release, is_new }
    }
}

impl From<JobAction> for TaskRunRequest {
    fn from(action: JobAction) -> Self {
        let is_new = matches!(action, JobAction::Start(..));
        let (JobAction::Start(run, release) | JobAction::Find(run, release)) = action;
        Self { group: run.group.clone(), trigger: TaskTrigger::Job(run), release, is_new }
    }
}

pub async fn execute(
    request: TaskRunRequest,
    launcher: Launcher,
    mut runner: TaskRunner,
) -> TaskOutcome {
    let TaskRunRequest { group, trigger, release, is_new } = request;
    if is_new {
        failpoint::reach(Failpoint::TaskRecorded);
    }
    tracing::info!(%group, is_new, "running the {trigger}");
    let outcome = match (launcher.load_task(trigger.clone(), release), &mut runner) {
        (Err(reason), _) if is_new => TaskOutcome::Failed { reason },
        (Err(reason), _) => TaskOutcome::Unknown { reason },
        (Ok(task), TaskRunner::Unit(unit)) if is_new => unit.run_task(&task).await,
        (Ok(task), TaskRunner::Unit(unit)) => unit.wait_for_task(&task).await,
        (Ok(task), TaskRunner::Shim(program, run_dir)) => {
            let program = if matches!(trigger, TaskTrigger::Job(_)) {
                program.for_jobs()
            } else {
                program.clone()
            };
            let handle = ServiceHandle::new(directory(run_dir, &trigger), program);
            run_in_shim(&handle, &launcher, &task, is_new).await
        }
    };
    tracing::info!(%group, %outcome, "the {trigger} has ended");
    failpoint::reach(Failpoint::TaskEnded);
    outcome
}

/// Returns the directory of one run. The directories of earlier runs are its siblings.
pub fn directory(run_dir: &Path, trigger: &TaskTrigger) -> PathBuf {
    match trigger {
        TaskTrigger::Task(permit, _) => run_dir.join(TASKS_DIR).join(permit.to_string()),
        TaskTrigger::Job(run) => leftovers::directory(run_dir, run),
    }
}

async fn run_in_shim(
    handle: &ServiceHandle,
    launcher: &Launcher,
    task: &TaskLaunch,
    is_new: bool,
) -> TaskOutcome {
    if is_new {
        if let Err(reason) = prepare_run(handle.dir(), task, None) {
            return TaskOutcome::Failed { reason };
        }
        if let Err(error) = handle.start(start_request(launcher, task)).await {
            return match error {
                ShimError::Rejected(_) | ShimError::StartFailed { .. } => {
                    TaskOutcome::Failed { reason: error.to_string() }
                }
                _ => TaskOutcome::Unknown { reason: error.to_string() },
            };
        }
        failpoint::reach(Failpoint::TaskStarted);
    } else if !handle.dir().exists() {
        return TaskOutcome::Unknown { reason: lost_reason() };
    }
    let mut updates = handle.events();
    let deadline = Instant::now() + task.timeout;
    loop {
        let exited = tokio::select! {
            news = updates.recv() => match news {
                Some(ShimUpdate::Exited(exit_report)) => exit_report,
                Some(ShimUpdate::Connected(status)) => match status.state {
                    ShimServiceState::Exited(exited) => exited,
                    ShimServiceState::Idle => return TaskOutcome::Unknown { reason: lost_reason() },
                    ShimServiceState::Running(_) | ShimServiceState::Ending(_) => continue,
                },
                Some(ShimUpdate::Disconnected(_)) => continue,
                None => return TaskOutcome::Unknown { reason: lost_reason() },
            },
            () = sleep_until(deadline) => {
                let (signal, grace) = STOP_SIGNAL_AND_GRACE;
                let _ = handle.stop(signal, grace).await;
                let reason = format!("killed after {:?}", task.timeout);
                return TaskOutcome::Unknown { reason };
            }
        };
        return outcome(&exited, &launcher.secrets);
    }
}

fn start_request(launcher: &Launcher, task: &TaskLaunch) -> StartParams {
    let TaskLaunch { launch, command, .. } = task;
    StartParams {
        release: launch.release,
        version: launch.version.clone(),
        group: launcher.group.clone(),
        tree: launch.tree.clone(),
        command: command.clone(),
        env: launch.spec.run.env.clone(),
    }
}

/// Deletes the directories of earlier runs that have no leftovers. For a job, also records that it
/// starts in `unit`.
pub fn prepare_run(dir: &Path, task: &TaskLaunch, unit: Option<&str>) -> Result<(), String> {
    for earlier_run in leftovers::entries(dir.parent().unwrap_or(dir))
        .filter(|path| path.is_dir() && !leftovers::is_active(path))
    {
        let _ = baton_files::remove::tree(earlier_run);
    }
    match &task.trigger {
        TaskTrigger::Task(..) => Ok(()),
        TaskTrigger::Job(run) => {
            leftovers::record_start(dir, run, task.launch.release, unit, task.timeout)
        }
    }
}

fn outcome(exit_report: &ExitReport, secrets: &SecretRedactor) -> TaskOutcome {
    let lines = secrets.redact(&exit_report.last_lines.join("\n"));
    let reason = format!("{}\n{lines}", exit_report.exit).trim_end().to_owned();
    match exit_report.exit {
        ProcessExit::Code(0) => TaskOutcome::Succeeded,
        ProcessExit::Code(_) => TaskOutcome::Failed { reason },
        ProcessExit::Signal(_) | ProcessExit::Unknown => TaskOutcome::Unknown { reason },
    }
}

/// Returns the reason that is reported for a task of which no trace is left.
pub(crate) fn lost_reason() -> String {
    "the server or its daemon went down in the meantime".to_owned()
}
