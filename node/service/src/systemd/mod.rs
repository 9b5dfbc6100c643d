//! D-Bus client for systemd, and the unit files that baton generates.
//!
//! - `unit_file`: the unit of a service that has none yet; `container`: its lines for an image;
//!   `stop`: its lines for stopping
//! - `drop_in`: the file that mounts a release into an adopted unit
//! - `environment`: settings and secrets that the server gives to a service; `env_file_copy`:
//!   copies of env files that systemd can parse
//! - `task`: the unit that runs one task of a release; `inherited`: the settings that it shares
//!   with the service
//! - `journal`: the last lines of a unit; `stderr`: those of its stderr alone
//! - `mounts`: the release that a process sees; `socket`: a listening socket that two instances
//!   share

pub mod container;
pub mod drop_in;
pub(crate) mod env_file_copy;
pub mod environment;
pub mod inherited;
pub mod journal;
pub mod mounts;
mod sandbox;
pub mod socket;
pub(crate) mod stderr;
pub mod stop;
pub mod task;
pub mod unit_file;

use std::os::unix::process::parent_id;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;
use zbus::Connection;
use zbus::{DynamicType, OwnedObjectPath, OwnedVariant, Type};

const BUS_NAME: &str = "org.freedesktop.systemd1";
const MANAGER_PATH: &str = "/org/freedesktop/systemd1";

/// Directory for the unit files of the server's admin.
pub const UNIT_DIR: &str = "/etc/systemd/system";

const MANAGER: &str = "org.freedesktop.systemd1.Manager";
const UNIT: &str = "org.freedesktop.systemd1.Unit";
const SERVICE: &str = "org.freedesktop.systemd1.Service";

/// The slowest call is a reload, which takes seconds on a server with thousands of units.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

pub const JOB_POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug, thiserror::Error)]
pub enum SystemdError {
    #[error("systemd: {0}")]
    Bus(#[from] zbus::Error),
    #[error("systemd did not answer within {CALL_TIMEOUT:?}")]
    Timeout,
    /// A file of a unit cannot be used.
    #[error("{}: {}", .0.display(), .1)]
    File(PathBuf, std::io::Error),
}

impl SystemdError {
    /// Returns whether systemd has responded with an error, and so has not performed the request.
    pub fn is_rejection(&self) -> bool {
        matches!(self, Self::Bus(zbus::Error::MethodError(..)))
    }
}

/// State of a service's unit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UnitState {
    /// The main process runs.
    Running {
        /// Id of the main process.
        process: u32,
        /// systemd's invocation id, which is unique for each start.
        invocation: String,
    },
    /// The unit is starting, and its main process does not run yet.
    Starting,
    /// The main process is stopping or has ended, and may be started again.
    Ended {
        /// Invocation id of the last start.
        invocation: String,
    },
    /// The service failed, and systemd does not start it again.
    Failed {
        /// Invocation id of the last start.
        invocation: String,
        /// Value of the unit's `Result`, such as `exit-code`.
        result: String,
    },
    /// The service was stopped, or has not been started.
    Inactive,
}

impl UnitState {
    /// Returns the id of the invocation whose processes may still exist.
    pub fn live_invocation(&self) -> Option<&str> {
        match self {
            Self::Running { invocation, .. } | Self::Ended { invocation } => Some(invocation),
            Self::Starting | Self::Failed { .. } | Self::Inactive => None,
        }
    }
}

/// Settings of a unit that matter when its service is adopted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnitSettings {
    /// Directory in which the service starts; empty if the unit names none.
    pub directory: String,
    /// `RootDirectory` of the service; empty if it has none.
    pub root: String,
    /// User that the processes run as; empty for root.
    pub user: String,
    /// Control group of the processes; empty if none runs.
    pub cgroup: String,
    /// When the main process started.
    pub started_at: SystemTime,
}

/// Connection to systemd. A broken one is replaced at the next request.
#[derive(Debug, Default)]
pub struct Systemd {
    connection: Option<Connection>,
}

impl Systemd {
    pub async fn state(&mut self, unit: &str) -> Result<UnitState, SystemdError> {
        let path = self.path(unit).await?;
        let active_state: String = self.get(&path, UNIT, "ActiveState").await?;
        let invocation: Vec<u8> = self.get(&path, UNIT, "InvocationID").await?;
        let invocation = invocation.iter().map(|byte| format!("{byte:02x}")).collect();
        let process: u32 = self.get(&path, SERVICE, "MainPID").await?;
        Ok(match active_state.as_str() {
            "inactive" => UnitState::Inactive,
            "failed" => {
                let result = self.get(&path, SERVICE, "Result").await?;
                UnitState::Failed { invocation, result }
            }
            "deactivating" => UnitState::Ended { invocation },
            "activating" if self.waits_for_restart(&path).await? => UnitState::Ended { invocation },
            _ if process == 0 || mounts::is_being_prepared(process) => UnitState::Starting,
            _ => UnitState::Running { process, invocation },
        })
    }

    /// Returns how often systemd has restarted a service automatically since an admin or baton last
    /// started it.
    pub async fn restarts(&mut self, unit: &str) -> Result<u32, SystemdError> {
        let path = self.path(unit).await?;
        self.get(&path, SERVICE, "NRestarts").await
    }

    /// Returns whether a service is meant to end when it has done its work.
    pub async fn is_oneshot(&mut self, unit: &str) -> Result<bool, SystemdError> {
        let path = self.path(unit).await?;
        Ok(self.get::<String>(&path, SERVICE, "Type").await? == "oneshot")
    }

    /// Returns whether a service has exited, and systemd is waiting to restart it.
    async fn waits_for_restart(&mut self, path: &OwnedObjectPath) -> Result<bool, SystemdError> {
        let phase: String = self.get(path, UNIT, "SubState").await?;
        Ok(phase.starts_with("auto-restart"))
    }

    pub async fn settings(&mut self, unit: &str) -> Result<UnitSettings, SystemdError> {
        let path = self.path(unit).await?;
        Ok(UnitSettings {
            directory: self.get(&path, SERVICE, "WorkingDirectory").await?,
            root: self.get(&path, SERVICE, "RootDirectory").await?,
            user: self.get(&path, SERVICE, "User").await?,
            cgroup: self.get(&path, SERVICE, "ControlGroup").await?,
            started_at: UNIX_EPOCH
                + Duration::from_micros(self.get(&path, SERVICE, "ExecMainStartTimestamp").await?),
        })
    }

    /// Returns the paths of a unit's `EnvironmentFile` settings.
    pub async fn environment_files(&mut self, unit: &str) -> Result<Vec<PathBuf>, SystemdError> {
        let path = self.path(unit).await?;
        let files = self.property(&path, SERVICE, "EnvironmentFiles").await?;
        let files: Vec<(String, bool)> = files.try_into()?;
        Ok(files.into_iter().map(|(path, _)| path.into()).collect())
    }

    /// Returns whether a job, such as a restart, is queued or running for a unit.
    pub async fn has_job(&mut self, unit: &str) -> Result<bool, SystemdError> {
        let path = self.path(unit).await?;
        let job: OwnedVariant = self.property(&path, UNIT, "Job").await?;
        let (job_id, _): (u32, OwnedObjectPath) = job.try_into()?;
        Ok(job_id != 0)
    }

    /// Queues one restart job, which also restarts the units that depend on this one. An inactive
    /// unit is started.
    pub async fn restart(&mut self, unit: &str) -> Result<(), SystemdError> {
        // Earlier failures must not count against another release.
        self.reset_failed(unit).await?;
        let job = self.call(MANAGER_PATH, MANAGER, "RestartUnit", &(unit, "replace")).await;
        job.map(|_: OwnedObjectPath| ())
    }

    pub async fn start(&mut self, unit: &str) -> Result<(), SystemdError> {
        let job = self.call(MANAGER_PATH, MANAGER, "StartUnit", &(unit, "replace")).await;
        job.map(|_: OwnedObjectPath| ())
    }

    pub async fn request_stop(&mut self, unit: &str) -> Result<(), SystemdError> {
        if self.state(unit).await? != UnitState::Inactive {
            let _: OwnedObjectPath =
                self.call(MANAGER_PATH, MANAGER, "StopUnit", &(unit, "replace")).await?;
        }
        Ok(())
    }

    /// Stops a unit, and waits until its processes have exited. No timeout is needed, because
    /// systemd finishes every job by itself.
    pub async fn stop(&mut self, unit: &str) -> Result<(), SystemdError> {
        self.request_stop(unit).await?;
        while self.has_job(unit).await? {
            tokio::time::sleep(JOB_POLL_INTERVAL).await;
        }
        self.reset_failed(unit).await
    }

    /// Returns whether a unit of any type is active.
    pub async fn is_active(&mut self, unit: &str) -> Result<bool, SystemdError> {
        let path = self.path(unit).await?;
        Ok(self.get::<String>(&path, UNIT, "ActiveState").await? == "active")
    }

    /// Sets whether a unit starts at boot.
    pub async fn set_enabled(&mut self, unit: &str, is_enabled: bool) -> Result<(), SystemdError> {
        type Changes = Vec<(String, String, String)>;
        let changes = if is_enabled {
            let request = (vec![unit], false, false);
            self.call::<_, (bool, Changes)>(MANAGER_PATH, MANAGER, "EnableUnitFiles", &request)
                .await?
                .1
        } else {
            self.call(MANAGER_PATH, MANAGER, "DisableUnitFiles", &(vec![unit], false)).await?
        };
        if changes.is_empty() { Ok(()) } else { self.reload().await }
    }

    /// Resets a unit's failed state. systemd rejects this for a unit that is not loaded. That is
    /// fine, because such a unit has no failures.
    pub async fn reset_failed(&mut self, unit: &str) -> Result<(), SystemdError> {
        let reset = self.call(MANAGER_PATH, MANAGER, "ResetFailedUnit", &(unit,)).await;
        reset.or_else(|error| if error.is_rejection() { Ok(()) } else { Err(error) })
    }

    /// Makes systemd reread all unit files. Running services are not affected.
    pub async fn reload(&mut self) -> Result<(), SystemdError> {
        self.call(MANAGER_PATH, MANAGER, "Reload", &()).await
    }

    /// Returns whether the unit's files have changed since systemd read them.
    pub async fn needs_reload(&mut self, unit: &str) -> Result<bool, SystemdError> {
        let path = self.path(unit).await?;
        self.get(&path, UNIT, "NeedDaemonReload").await
    }

    async fn path(&mut self, unit: &str) -> Result<OwnedObjectPath, SystemdError> {
        self.call(MANAGER_PATH, MANAGER, "LoadUnit", &(unit,)).await
    }

    async fn get<T>(
        &mut self,
        path: &OwnedObjectPath,
        interface: &str,
        property: &str,
    ) -> Result<T, SystemdError>
    where
        T: TryFrom<OwnedVariant, Error = zbus::Error>,
    {
        Ok(T::try_from(self.property(path, interface, property).await?)?)
    }

    async fn property(
        &mut self,
        path: &OwnedObjectPath,
        interface: &str,
        property: &str,
    ) -> Result<OwnedVariant, SystemdError> {
        let args = (interface, property);
        self.call(path.as_str(), "org.freedesktop.DBus.Properties", "Get", &args).await
    }

    async fn call<B, R>(
        &mut self,
        path: &str,
        interface: &str,
        method: &str,
        body: &B,
    ) -> Result<R, SystemdError>
    where
        B: Serialize + DynamicType + Sync,
        R: DeserializeOwned + Type,
    {
        let connection = match self.connection.take() {
            Some(connection) => connection,
            None => Connection::system().await?,
        };
        let call = connection.call_method(Some(BUS_NAME), path, Some(interface), method, body);
        let response = timeout(CALL_TIMEOUT, call).await.map_err(|_| SystemdError::Timeout)?;
        // After any other error, the next request makes a new connection.
        if matches!(response, Ok(_) | Err(zbus::Error::MethodError(..))) {
            self.connection = Some(connection);
        }
        Ok(response?.body().deserialize()?)
    }
}

/// Returns whether systemd, as PID 1, has started this process as root. Only then does the daemon
/// run its services as units: a daemon that is started by hand must not change the system's units.
pub fn runs_this_process() -> bool {
    let is_root = rustix::process::geteuid().is_root();
    is_root && parent_id() == 1 && Path::new("/run/systemd/system").is_dir()
}
