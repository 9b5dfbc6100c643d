//! Unit that runs a task or a job of a release. It has the user, limits, settings and files of the group's service.
//!
//! systemd keeps the result of the unit until the next boot. So a daemon that was restarted finds out how the task has
//! ended, and a unit that is gone was interrupted.

use std::io;
use std::path::Path;
use std::time::Duration;

use baton_base::id::GroupName;
use baton_base::limits::JOB_STOP_TIMEOUT;
use tokio::time::sleep;
use zbus::zvariant::OwnedObjectPath;

use super::{MANAGER, MANAGER_PATH, SERVICE, Systemd, SystemdError, UNIT, environment};
use crate::launch::TaskTrigger;
use baton_files::access::FileAccess;
use baton_host::store::write_atomically_with;

/// Directory of unit files that a boot deletes.
const RUNTIME_UNIT_DIR: &str = "/run/systemd/system";

/// Beginnings of the names of these units.
const TASK_PREFIX: &str = "baton-task-";
const JOB_PREFIX: &str = "baton-job-";

/// Interval at which the state is read while a unit stops.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// State of a task's unit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TaskUnitState {
    /// The command runs, or is about to.
    Running,
    /// The command has ended with exit code 0.
    Succeeded,
    /// The command has ended with another exit code, or one before it has failed, and the code is 0.
    Failed {
        /// Id of the start.
        invocation: String,
        /// Exit code.
        code: i32,
    },
    /// The command was killed, or could not be started. The text is the unit's `Result`, such as `timeout`.
    Interrupted {
        /// Id of the start.
        invocation: String,
        /// Value of the unit's `Result`.
        result: String,
    },
    /// There was no start since the last boot.
    Unknown,
}

/// Returns the name of the unit. No two tasks share one. The runs of a job do, so that one journal has their output, unless the
/// processes of earlier runs still hold units.
pub(crate) fn free_unit_name(group: &GroupName, trigger: &TaskTrigger, held: &[String]) -> String {
    let stem = match trigger {
        // A daemon of version 0.4 may have started the task.
        TaskTrigger::Task(permit, _)
            if Path::new(&format!("{RUNTIME_UNIT_DIR}/{TASK_PREFIX}{permit}.service")).exists() =>
        {
            format!("{TASK_PREFIX}{permit}")
        }
        TaskTrigger::Task(permit, name) => format!("{TASK_PREFIX}{group}:{name}:{permit}"),
        TaskTrigger::Job(run) => format!("{JOB_PREFIX}{}.{}", run.group, run.job),
    };
    let numbered = (2..=held.len() + 1).map(|number| format!("{stem}:{number}.service"));
    [format!("{stem}.service")]
        .into_iter()
        .chain(numbered)
        .find(|it| !held.contains(it))
        .unwrap_or_default()
}

/// Returns a value of `ExecStart` whose failure does not fail the unit, because systemd would then kill what the command has started.
pub(crate) fn ignore_failure(command: &str) -> String {
    command.replacen("\":", "\"-:", 1)
}

/// Returns the patterns of the units of a group's tasks and jobs. That of the jobs also matches a group whose name goes on after a dot.
pub(crate) fn patterns(group: &GroupName) -> [String; 2] {
    [format!("{TASK_PREFIX}{group}:*"), format!("{JOB_PREFIX}{group}.*")]
}

/// Returns the group of such a unit, and words such as "job report".
pub(crate) fn parse_unit_name(unit: &str) -> Option<(&str, String)> {
    let stem = unit.strip_suffix(".service")?;
    if let Some((group, rest)) = stem.strip_prefix(TASK_PREFIX).and_then(|it| it.split_once(':')) {
        return Some((group, format!("task {}", rest.split(':').next()?)));
    }
    let (group, name) = stem.strip_prefix(JOB_PREFIX)?.split(':').next()?.rsplit_once('.')?;
    Some((group, format!("job {name}")))
}

/// Returns whether a unit is that of a task.
pub(crate) fn is_task(unit: &str) -> bool {
    unit.starts_with(TASK_PREFIX)
}

/// Returns whether a unit is that of a job of `group`. The name of a job has no dot.
pub(crate) fn is_job_of(unit: &str, group: &GroupName) -> bool {
    let both = unit.strip_prefix(JOB_PREFIX).and_then(|rest| rest.strip_suffix(".service"));
    both.and_then(|both| both.rsplit_once('.')).is_some_and(|(of, _)| of == group.as_str())
}

/// Returns the text of the unit file. `settings` are lines of its section `[Service]`.
pub fn render(
    (trigger, title): (&TaskTrigger, &str),
    settings: &str,
    command: &str,
    timeout: Duration,
) -> String {
    // The leader relies on this time when the server of a run is silent.
    let stop = match trigger {
        TaskTrigger::Task(..) => String::new(),
        TaskTrigger::Job(_) => format!("TimeoutStopSec={}\n", JOB_STOP_TIMEOUT.as_secs()),
    };
    format!(
        "# Written by baton for one run.\n\
         [Unit]\n\
         Description={}\n\
         \n\
         [Service]\n\
         {settings}\
         Type=oneshot\n\
         RemainAfterExit=yes\n\
         ExecStart={command}\n\
         TimeoutStartSec={}ms\n\
         {stop}",
        title.replace('%', "%%"),
        timeout.as_millis(),
    )
}

/// Writes the unit file, and returns whether it has changed.
///
/// # Errors
/// The file cannot be written.
pub fn write(name: &str, text: &str) -> io::Result<bool> {
    let text = &*baton_host::systemd_compat::adapt_unit(text)?;
    let path = Path::new(RUNTIME_UNIT_DIR).join(name);
    if std::fs::read_to_string(&path).is_ok_and(|current| current == text) {
        return Ok(false);
    }
    FileAccess::Public.ensure_directory(RUNTIME_UNIT_DIR)?;
    write_atomically_with(FileAccess::Public, &path, text.as_bytes())
        .map_err(io::Error::other)
        .map(|()| true)
}

impl Systemd {
    /// Returns the state of a task's unit.
    ///
    /// # Errors
    /// See [`SystemdError`].
    pub async fn task_state(&mut self, unit: &str) -> Result<TaskUnitState, SystemdError> {
        // The order matters: a job that is over has set the state.
        if self.has_job(unit).await? {
            return Ok(TaskUnitState::Running);
        }
        let path = self.path(unit).await?;
        let active: String = self.get(&path, UNIT, "ActiveState").await?;
        let invocation: Vec<u8> = self.get(&path, UNIT, "InvocationID").await?;
        let invocation = invocation.iter().map(|byte| format!("{byte:02x}")).collect();
        Ok(match active.as_str() {
            // The unit of a job stays active whatever its command has done.
            "active" if unit.starts_with(JOB_PREFIX) => {
                let how: i32 = self.get(&path, SERVICE, "ExecMainCode").await?;
                match self.get(&path, SERVICE, "ExecMainStatus").await? {
                    0 => TaskUnitState::Succeeded,
                    code if how == libc::CLD_EXITED => TaskUnitState::Failed { invocation, code },
                    _ => TaskUnitState::Interrupted { invocation, result: "signal".to_owned() },
                }
            }
            "active" => TaskUnitState::Succeeded,
            "failed" => {
                let result: String = self.get(&path, SERVICE, "Result").await?;
                match result.as_str() {
                    "exit-code" => {
                        let code = self.get(&path, SERVICE, "ExecMainStatus").await?;
                        TaskUnitState::Failed { invocation, code }
                    }
                    _ => TaskUnitState::Interrupted { invocation, result },
                }
            }
            "inactive" => TaskUnitState::Unknown,
            _ => TaskUnitState::Running,
        })
    }

    /// Returns the number of a unit's processes.
    pub(crate) async fn process_count(&mut self, unit: &str) -> Result<usize, SystemdError> {
        match self
            .call::<_, Vec<(String, u32, String)>>(
                MANAGER_PATH,
                MANAGER,
                "GetUnitProcesses",
                &(unit,),
            )
            .await
        {
            // systemd has unloaded the unit.
            Err(error) if error.is_rejection() => Ok(0),
            processes => processes.map(|it| it.len()),
        }
    }

    /// Stops the units of tasks or jobs that `is_selected` chooses by name, and deletes their files. systemd would list a failed one for ever.
    ///
    /// # Errors
    /// systemd does not answer, or a file cannot be deleted.
    pub async fn clear_runs(
        &mut self,
        is_selected: impl Fn(&str) -> bool,
    ) -> Result<(), SystemdError> {
        let Ok(entries) = std::fs::read_dir(RUNTIME_UNIT_DIR) else { return Ok(()) };
        for entry in entries.flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            if !is_selected(&name) {
                continue;
            }
            self.clear(&name).await?;
            environment::remove_kept_output(&name);
            let deleted = std::fs::remove_file(entry.path());
            deleted.map_err(|error| SystemdError::File(entry.path(), error))?;
        }
        Ok(())
    }

    /// Stops a unit, waits until none of its processes is left, and forgets how it has ended.
    pub(crate) async fn clear(&mut self, unit: &str) -> Result<(), SystemdError> {
        match self.call(MANAGER_PATH, MANAGER, "StopUnit", &(unit, "replace")).await {
            Ok::<OwnedObjectPath, _>(_) => {}
            // systemd has unloaded the unit.
            Err(error) if error.is_rejection() => return Ok(()),
            Err(error) => return Err(error),
        }
        while self.has_job(unit).await? {
            sleep(STOP_POLL_INTERVAL).await;
        }
        match self.call::<_, ()>(MANAGER_PATH, MANAGER, "ResetFailedUnit", &(unit,)).await {
            Err(error) if !error.is_rejection() => Err(error),
            _ => Ok(()),
        }
    }
}
