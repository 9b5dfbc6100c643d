//! Unit that runs one task of a release. It has the user, limits, settings and files of the group's service.
//!
//! systemd keeps the result of the unit until the next boot. So a daemon that was restarted finds out how the task has
//! ended, and a unit that is gone was interrupted.

use std::io;
use std::path::Path;
use std::time::Duration;

use baton_protocol::id::PermitId;
use tokio::time::sleep;
use zbus::zvariant::OwnedObjectPath;

use super::{MANAGER, MANAGER_PATH, SERVICE, Systemd, SystemdError, UNIT, environment};
use crate::store::write_atomically;

/// Directory of unit files that a boot deletes.
const UNITS: &str = "/run/systemd/system";

/// Beginning of the names of these units.
const PREFIX: &str = "baton-task-";

/// Interval at which the state is read while a unit stops.
const STOP_LOOK_EVERY: Duration = Duration::from_millis(100);

/// State of a task's unit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TaskState {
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

/// Returns the name of the unit. No two tasks share one.
pub fn unit_name(permit: PermitId) -> String {
    format!("{PREFIX}{permit}.service")
}

/// Returns the text of the unit file. `settings` are lines of its section `[Service]`.
pub fn text(title: &str, settings: &str, command: &str, within: Duration) -> String {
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
         TimeoutStartSec={}ms\n",
        title.replace('%', "%%"),
        within.as_millis(),
    )
}

/// Writes the unit file of a task.
///
/// # Errors
/// The file cannot be written.
pub fn put(name: &str, text: &str) -> io::Result<()> {
    std::fs::create_dir_all(UNITS)?;
    write_atomically(&Path::new(UNITS).join(name), text.as_bytes()).map_err(io::Error::other)
}

impl Systemd {
    /// Returns the state of a task's unit.
    ///
    /// # Errors
    /// See [`SystemdError`].
    pub async fn task(&mut self, unit: &str) -> Result<TaskState, SystemdError> {
        // The order matters: a job that is over has set the state.
        if self.has_job(unit).await? {
            return Ok(TaskState::Running);
        }
        let path = self.path(unit).await?;
        let active: String = self.get(&path, UNIT, "ActiveState").await?;
        let invocation: Vec<u8> = self.get(&path, UNIT, "InvocationID").await?;
        let invocation = invocation.iter().map(|byte| format!("{byte:02x}")).collect();
        Ok(match active.as_str() {
            "active" => TaskState::Succeeded,
            "failed" => {
                let result: String = self.get(&path, SERVICE, "Result").await?;
                match result.as_str() {
                    "exit-code" => {
                        let code = self.get(&path, SERVICE, "ExecMainStatus").await?;
                        TaskState::Failed { invocation, code }
                    }
                    _ => TaskState::Interrupted { invocation, result },
                }
            }
            "inactive" => TaskState::Unknown,
            _ => TaskState::Running,
        })
    }

    /// Stops the units of earlier tasks, and deletes their files. systemd would list a failed one for ever.
    ///
    /// # Errors
    /// systemd does not answer, or a file cannot be deleted.
    pub async fn clear_tasks(&mut self) -> Result<(), SystemdError> {
        let Ok(entries) = std::fs::read_dir(UNITS) else { return Ok(()) };
        for entry in entries.flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            if !name.starts_with(PREFIX) {
                continue;
            }
            self.clear(&name).await?;
            environment::forget(&name);
            let deleted = std::fs::remove_file(entry.path());
            deleted.map_err(|error| SystemdError::File(entry.path(), error))?;
        }
        Ok(())
    }

    /// Stops a unit, waits until none of its processes is left, and forgets how it has ended.
    async fn clear(&mut self, unit: &str) -> Result<(), SystemdError> {
        match self.ask(MANAGER_PATH, MANAGER, "StopUnit", &(unit, "replace")).await {
            Ok::<OwnedObjectPath, _>(_) => {}
            // systemd has unloaded the unit.
            Err(error) if error.is_refusal() => return Ok(()),
            Err(error) => return Err(error),
        }
        while self.has_job(unit).await? {
            sleep(STOP_LOOK_EVERY).await;
        }
        match self.ask::<_, ()>(MANAGER_PATH, MANAGER, "ResetFailedUnit", &(unit,)).await {
            Err(error) if !error.is_refusal() => Err(error),
            _ => Ok(()),
        }
    }
}
