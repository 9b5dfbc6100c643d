//! Tasks of releases on this host. A task survives the daemon, and the next daemon finds out how it has ended.

use std::path::{Path, PathBuf};

use baton_protocol::agent::task::TaskAction;
use baton_protocol::failpoint::{self, Failpoint};
use baton_protocol::fleet::task::TaskOutcome;
use baton_protocol::id::PermitId;
use tokio::time::{Instant, sleep_until};

use super::launch::{Launcher, TaskLaunch};
use super::shim::exec::{ExecError, News, ServiceHandle, ShimProgram};
use super::shim::message::{Ended, Exited, Start, State};
use super::supervisor::unit::UnitSupervisor;

/// Directory of the shims that run tasks, beside those of the services. No group can have this name.
const TASKS: &str = ".tasks";

/// Number of the signal that asks a task to end after its timeout, and the time that it then has.
const STOP: (i32, std::time::Duration) = (15, std::time::Duration::from_secs(10));

/// Program that runs tasks of a group.
pub(crate) enum TaskRunner {
    /// Shim of the task's own.
    Shim(ShimProgram, PathBuf),
    /// systemd, with the settings of the group's service.
    Unit(Box<UnitSupervisor>),
}

/// Carries out an action, and returns how the task has ended.
pub(crate) async fn carry_out(
    action: TaskAction,
    launcher: Launcher,
    mut runner: TaskRunner,
) -> (PermitId, TaskOutcome) {
    let (permit, run, is_new) = match action {
        TaskAction::Start(permit, run) => (permit, run, true),
        TaskAction::Find(permit, run) => (permit, run, false),
    };
    if is_new {
        failpoint::reach(Failpoint::TaskRecorded);
    }
    tracing::info!(group = %run.group, task = %run.name, %permit, is_new, "running a task");
    let outcome = match (launcher.load_task(permit, &run), &mut runner) {
        (Err(reason), _) if is_new => TaskOutcome::Failed { reason },
        (Err(reason), _) => TaskOutcome::Unknown { reason },
        (Ok(task), TaskRunner::Unit(unit)) if is_new => unit.run_task(&task).await,
        (Ok(task), TaskRunner::Unit(unit)) => unit.find_task(&task).await,
        (Ok(task), TaskRunner::Shim(program, run_dir)) => {
            let dir = run_dir.join(TASKS).join(permit.to_string());
            let handle = ServiceHandle::new(dir, program.clone());
            run_in_shim(&handle, &launcher, &task, is_new).await
        }
    };
    tracing::info!(group = %run.group, task = %run.name, %outcome, "a task has ended");
    failpoint::reach(Failpoint::TaskEnded);
    (permit, outcome)
}

async fn run_in_shim(
    handle: &ServiceHandle,
    launcher: &Launcher,
    task: &TaskLaunch,
    is_new: bool,
) -> TaskOutcome {
    if is_new {
        clear_earlier(handle.dir());
        if let Err(error) = handle.start(start_of(launcher, task)).await {
            return match error {
                ExecError::Refused(_) | ExecError::NoShim { .. } => {
                    TaskOutcome::Failed { reason: error.to_string() }
                }
                _ => TaskOutcome::Unknown { reason: error.to_string() },
            };
        }
        failpoint::reach(Failpoint::TaskStarted);
    } else if !handle.dir().exists() {
        return TaskOutcome::Unknown { reason: lost() };
    }
    let mut news = handle.events();
    let until = Instant::now() + task.spec.timeout;
    loop {
        let exited = tokio::select! {
            news = news.recv() => match news {
                Some(News::Exited(exited)) => exited,
                Some(News::Connected(status)) => match status.state {
                    State::Exited(exited) => exited,
                    State::Idle => return TaskOutcome::Unknown { reason: lost() },
                    State::Running(_) | State::Ending(_) => continue,
                },
                Some(News::Lost(_)) => continue,
                None => return TaskOutcome::Unknown { reason: lost() },
            },
            () = sleep_until(until) => {
                let (signal, grace) = STOP;
                let _ = handle.stop(signal, grace).await;
                let reason = format!("killed after {:?}", task.spec.timeout);
                return TaskOutcome::Unknown { reason };
            }
        };
        return outcome(&exited);
    }
}

fn start_of(launcher: &Launcher, task: &TaskLaunch) -> Start {
    let TaskLaunch { launch, spec, .. } = task;
    Start {
        release: launch.release,
        version: launch.version.clone(),
        group: launcher.group.clone(),
        tree: launch.tree.clone(),
        command: spec.command.clone(),
        env: launch.spec.run.env.clone(),
    }
}

/// Deletes the directories of earlier tasks. A node runs one task at a time.
fn clear_earlier(dir: &Path) {
    let Some(entries) = dir.parent().and_then(|all| std::fs::read_dir(all).ok()) else { return };
    for entry in entries.flatten() {
        let _ = std::fs::remove_dir_all(entry.path());
    }
}

fn outcome(exited: &Exited) -> TaskOutcome {
    let lines = exited.last_lines.join("\n");
    let reason = format!("{}\n{lines}", exited.ended).trim_end().to_owned();
    match exited.ended {
        Ended::Code(0) => TaskOutcome::Succeeded,
        Ended::Code(_) => TaskOutcome::Failed { reason },
        Ended::Signal(_) | Ended::Unknown => TaskOutcome::Unknown { reason },
    }
}

/// Describes a task of which nothing is left.
pub(crate) fn lost() -> String {
    "the server or its daemon went down in the meantime".to_owned()
}
