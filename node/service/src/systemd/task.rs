//! Units that run a task or a job of a release, with the user, limits, settings and files of the
//! group's service.
//!
//! systemd keeps the result of a unit until the next boot. So a restarted daemon can recover the
//! outcome of a task, and a missing unit means that the task was interrupted.

use std::io;
use std::time::Duration;

use baton_base::id::GroupName;
use baton_base::limits::JOB_STOP_TIMEOUT;
use tokio::time::sleep;
use zbus::OwnedObjectPath;

use super::{MANAGER, MANAGER_PATH, SERVICE, Systemd, SystemdError, UNIT, environment};
use crate::launch::TaskTrigger;
use baton_files::access::FileAccess;

/// A boot clears this directory.
const RUNTIME_UNIT_DIR: &str = "/run/systemd/system";

const TASK_PREFIX: &str = "baton-task-";
const JOB_PREFIX: &str = "baton-job-";

const STOP_POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TaskUnitState {
    /// The command runs, or is about to.
    Running,
    /// The command has ended with exit code 0.
    Succeeded,
    /// The command has exited with a non-zero code. `code` is 0 if a preceding command of the unit
    /// has failed instead.
    Failed { invocation: String, code: i32 },
    /// The command was killed, or could not be started.
    Interrupted {
        invocation: String,
        /// The unit's `Result`, such as `timeout`.
        result: String,
    },
    /// There was no start since the last boot.
    Unknown,
}

/// Returns the unit name for a run. Each task gets its own unit. The runs of a job share one, so
/// that their output is in one journal, unless leftovers of earlier runs still hold it.
pub(crate) fn free_unit_name(
    group: &GroupName,
    trigger: &TaskTrigger,
    held_units: &[String],
) -> String {
    let stem = match trigger {
        TaskTrigger::Task(permit_id, name) => format!("{TASK_PREFIX}{group}:{name}:{permit_id}"),
        TaskTrigger::Job(run) => format!("{JOB_PREFIX}{}.{}", run.group, run.job),
    };
    let numbered_names =
        (2..=held_units.len() + 1).map(|number| format!("{stem}:{number}.service"));
    [format!("{stem}.service")]
        .into_iter()
        .chain(numbered_names)
        .find(|it| !held_units.contains(it))
        .unwrap_or_default()
}

/// Marks an `ExecStart` value so that its failure does not fail the unit. Otherwise systemd would
/// kill the processes that the command has started.
pub(crate) fn ignore_failure(command: &str) -> String {
    command.replacen("\":", "\"-:", 1)
}

/// Returns the name patterns for the units of a group's tasks and jobs. The job pattern also
/// matches groups such as `web.eu` for `web`.
pub(crate) fn patterns(group: &GroupName) -> [String; 2] {
    [format!("{TASK_PREFIX}{group}:*"), format!("{JOB_PREFIX}{group}.*")]
}

/// Returns the group of a task's or job's unit, and a label such as "job report".
pub(crate) fn parse_unit_name(unit: &str) -> Option<(&str, String)> {
    let stem = unit.strip_suffix(".service")?;
    if let Some((group, rest)) = stem.strip_prefix(TASK_PREFIX).and_then(|it| it.split_once(':')) {
        return Some((group, format!("task {}", rest.split(':').next()?)));
    }
    let (group, name) = stem.strip_prefix(JOB_PREFIX)?.split(':').next()?.rsplit_once('.')?;
    Some((group, format!("job {name}")))
}

pub(crate) fn is_task(unit: &str) -> bool {
    unit.starts_with(TASK_PREFIX)
}

/// Returns whether a unit is that of a job of `group`. The name of a job has no dot.
pub(crate) fn is_job_of(unit: &str, group: &GroupName) -> bool {
    let group_and_job =
        unit.strip_prefix(JOB_PREFIX).and_then(|rest| rest.strip_suffix(".service"));
    group_and_job
        .and_then(|group_and_job| group_and_job.rsplit_once('.'))
        .is_some_and(|(unit_group, _)| unit_group == group.as_str())
}

/// `settings` are lines for the `[Service]` section.
pub fn render(
    (trigger, title): (&TaskTrigger, &str),
    settings: &str,
    command: &str,
    timeout: Duration,
) -> String {
    // The leader relies on this timeout when the server of a run is unreachable.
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
pub fn write(name: &str, text: &str) -> io::Result<bool> {
    FileAccess::Public.ensure_directory(RUNTIME_UNIT_DIR)?;
    super::unit_file::write_into(RUNTIME_UNIT_DIR, name, text)
}

impl Systemd {
    pub async fn task_state(&mut self, unit: &str) -> Result<TaskUnitState, SystemdError> {
        // Check the job first: once a job is done, it has already set the unit's state.
        if self.has_job(unit).await? {
            return Ok(TaskUnitState::Running);
        }
        let path = self.path(unit).await?;
        let active_state: String = self.get(&path, UNIT, "ActiveState").await?;
        let invocation: Vec<u8> = self.get(&path, UNIT, "InvocationID").await?;
        let invocation = invocation.iter().map(|byte| format!("{byte:02x}")).collect();
        Ok(match active_state.as_str() {
            // The unit of a job stays active even if its command has failed.
            "active" if unit.starts_with(JOB_PREFIX) => {
                let exit_kind: i32 = self.get(&path, SERVICE, "ExecMainCode").await?;
                match self.get(&path, SERVICE, "ExecMainStatus").await? {
                    0 => TaskUnitState::Succeeded,
                    code if exit_kind == libc::CLD_EXITED => {
                        TaskUnitState::Failed { invocation, code }
                    }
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

    /// Stops the task and job units whose names `is_selected` selects, and deletes their files.
    /// systemd would list a failed unit forever.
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
            let result = std::fs::remove_file(entry.path());
            result.map_err(|error| SystemdError::File(entry.path(), error))?;
        }
        Ok(())
    }

    /// Stops a unit, waits until none of its processes is left, and resets its failed state.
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
