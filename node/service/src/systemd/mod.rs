//! Units of systemd: their state, and restarts, over the system's message bus.
//!
//! * `drop_in`: file that shows the processes of an adopted unit the files of a release
//! * `unit_file`: unit of a service that has none of its own; `user`: the user that it runs as; `container`: lines for an image
//! * `stop`: lines that stop such a service; `journal`: the last lines of a unit; `stderr`: those of one stream
//! * `environment`: settings and secrets that the server gives to a service
//! * `task`: unit that runs one task of a release; `inherited`: settings of the service that it shares
//! * `mounts`: files that a process sees; `socket`: listening socket that two instances share

pub mod container;
pub mod drop_in;
pub(crate) mod env_file_copy;
pub mod environment;
pub mod inherited;
pub mod journal;
pub mod mounts;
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
use zbus::zvariant::{DynamicType, OwnedObjectPath, OwnedValue, Type};

/// Name of systemd on the message bus, and path of its manager.
const BUS_NAME: &str = "org.freedesktop.systemd1";
const MANAGER_PATH: &str = "/org/freedesktop/systemd1";

/// Directory of unit files that the administrator of a server owns.
pub const UNIT_DIR: &str = "/etc/systemd/system";

const MANAGER: &str = "org.freedesktop.systemd1.Manager";
const UNIT: &str = "org.freedesktop.systemd1.Unit";
const SERVICE: &str = "org.freedesktop.systemd1.Service";

/// Time limit for an answer. A reload of all units takes the longest: seconds on a server with thousands.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Interval at which the end of a job is looked for.
pub const JOB_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Reason why systemd did not do what was asked.
#[derive(Debug, thiserror::Error)]
pub enum SystemdError {
    /// The request or the connection failed.
    #[error("systemd: {0}")]
    Bus(#[from] zbus::Error),
    /// A property has another type than expected.
    #[error("systemd: {0}")]
    Value(#[from] zbus::zvariant::Error),
    /// There was no answer in time.
    #[error("systemd did not answer within {CALL_TIMEOUT:?}")]
    Timeout,
    /// A file of a unit cannot be used.
    #[error("{}: {}", .0.display(), .1)]
    File(PathBuf, std::io::Error),
}

impl SystemdError {
    /// Whether systemd has answered with an error, and so has not done what was asked.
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
        /// Id of this start, unique for ever.
        invocation: String,
    },
    /// The unit is starting, and its main process does not run yet.
    Starting,
    /// The main process is stopping or has ended, and may be started again.
    Ended {
        /// Id of the last start.
        invocation: String,
    },
    /// The service failed, and systemd does not start it again.
    Failed {
        /// Id of the last start.
        invocation: String,
        /// Value of the unit's `Result`, such as `exit-code`.
        result: String,
    },
    /// The service was stopped, or has not been started.
    Inactive,
}

impl UnitState {
    /// Returns the id of the start whose processes may still exist.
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
    /// Directory that the service sees as the root of all files; empty for the server's own.
    pub root: String,
    /// User that the processes run as; empty for root.
    pub user: String,
    /// Control group of the processes; empty if none runs.
    pub cgroup: String,
    /// Start of the main process.
    pub started: SystemTime,
}

/// Connection to systemd. A broken one is replaced at the next request.
#[derive(Debug, Default)]
pub struct Systemd {
    connection: Option<Connection>,
}

impl Systemd {
    /// Returns the state of a unit.
    ///
    /// # Errors
    /// See [`SystemdError`].
    pub async fn state(&mut self, unit: &str) -> Result<UnitState, SystemdError> {
        let path = self.path(unit).await?;
        let active: String = self.get(&path, UNIT, "ActiveState").await?;
        let invocation: Vec<u8> = self.get(&path, UNIT, "InvocationID").await?;
        let invocation = invocation.iter().map(|byte| format!("{byte:02x}")).collect();
        let process: u32 = self.get(&path, SERVICE, "MainPID").await?;
        Ok(match active.as_str() {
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

    /// Returns how often systemd has restarted a service by itself since a person or baton last started it.
    ///
    /// # Errors
    /// See [`SystemdError`].
    pub async fn restarts(&mut self, unit: &str) -> Result<u32, SystemdError> {
        let path = self.path(unit).await?;
        self.get(&path, SERVICE, "NRestarts").await
    }

    /// Returns whether a service has ended by itself, and systemd pauses before it starts it again.
    async fn waits_for_restart(&mut self, path: &OwnedObjectPath) -> Result<bool, SystemdError> {
        let phase: String = self.get(path, UNIT, "SubState").await?;
        Ok(phase.starts_with("auto-restart"))
    }

    /// Returns the settings of a unit.
    ///
    /// # Errors
    /// See [`SystemdError`].
    pub async fn settings(&mut self, unit: &str) -> Result<UnitSettings, SystemdError> {
        let path = self.path(unit).await?;
        Ok(UnitSettings {
            directory: self.get(&path, SERVICE, "WorkingDirectory").await?,
            root: self.get(&path, SERVICE, "RootDirectory").await?,
            user: self.get(&path, SERVICE, "User").await?,
            cgroup: self.get(&path, SERVICE, "ControlGroup").await?,
            started: UNIX_EPOCH
                + Duration::from_micros(self.get(&path, SERVICE, "ExecMainStartTimestamp").await?),
        })
    }

    /// Returns the files with settings that a unit's processes get.
    ///
    /// # Errors
    /// See [`SystemdError`].
    pub async fn environment_files(&mut self, unit: &str) -> Result<Vec<PathBuf>, SystemdError> {
        let path = self.path(unit).await?;
        let files = self.property(&path, SERVICE, "EnvironmentFiles").await?;
        let files: Vec<(String, bool)> = files.try_into()?;
        Ok(files.into_iter().map(|(path, _)| path.into()).collect())
    }

    /// Returns whether a job waits or runs for a unit, such as a restart.
    ///
    /// # Errors
    /// See [`SystemdError`].
    pub async fn has_job(&mut self, unit: &str) -> Result<bool, SystemdError> {
        let path = self.path(unit).await?;
        let job: OwnedValue = self.property(&path, UNIT, "Job").await?;
        let (number, _): (u32, OwnedObjectPath) = job.try_into()?;
        Ok(number != 0)
    }

    /// Orders one restart job, which also restarts the units that depend on this one. An inactive unit is started.
    ///
    /// # Errors
    /// See [`SystemdError`].
    pub async fn restart(&mut self, unit: &str) -> Result<(), SystemdError> {
        // Earlier failures must not count against another release.
        self.reset_failed(unit).await?;
        let job = self.call(MANAGER_PATH, MANAGER, "RestartUnit", &(unit, "replace")).await;
        job.map(|_: OwnedObjectPath| ())
    }

    /// Orders the start of a unit.
    ///
    /// # Errors
    /// See [`SystemdError`].
    pub async fn start(&mut self, unit: &str) -> Result<(), SystemdError> {
        let job = self.call(MANAGER_PATH, MANAGER, "StartUnit", &(unit, "replace")).await;
        job.map(|_: OwnedObjectPath| ())
    }

    /// Orders the stop of a unit.
    ///
    /// # Errors
    /// See [`SystemdError`].
    pub async fn request_stop(&mut self, unit: &str) -> Result<(), SystemdError> {
        if self.state(unit).await? != UnitState::Inactive {
            let _: OwnedObjectPath =
                self.call(MANAGER_PATH, MANAGER, "StopUnit", &(unit, "replace")).await?;
        }
        Ok(())
    }

    /// Stops a unit, and waits for the end of its processes. systemd ends every job by itself.
    ///
    /// # Errors
    /// See [`SystemdError`].
    pub async fn stop(&mut self, unit: &str) -> Result<(), SystemdError> {
        self.request_stop(unit).await?;
        while self.has_job(unit).await? {
            tokio::time::sleep(JOB_POLL_INTERVAL).await;
        }
        self.reset_failed(unit).await
    }

    /// Returns whether a unit of any kind is active.
    ///
    /// # Errors
    /// See [`SystemdError`].
    pub async fn is_active(&mut self, unit: &str) -> Result<bool, SystemdError> {
        let path = self.path(unit).await?;
        Ok(self.get::<String>(&path, UNIT, "ActiveState").await? == "active")
    }

    /// Sets whether a unit starts at boot.
    ///
    /// # Errors
    /// See [`SystemdError`].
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

    /// Resets the failures of a unit. systemd refuses that for a unit that is not loaded, which has none.
    async fn reset_failed(&mut self, unit: &str) -> Result<(), SystemdError> {
        let reset = self.call(MANAGER_PATH, MANAGER, "ResetFailedUnit", &(unit,)).await;
        reset.or_else(|error| if error.is_rejection() { Ok(()) } else { Err(error) })
    }

    /// Makes systemd read all unit files again. Services are not affected.
    ///
    /// # Errors
    /// See [`SystemdError`].
    pub async fn reload(&mut self) -> Result<(), SystemdError> {
        self.call(MANAGER_PATH, MANAGER, "Reload", &()).await
    }

    /// Returns whether the unit's files have changed since systemd read them.
    ///
    /// # Errors
    /// See [`SystemdError`].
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
        T: TryFrom<OwnedValue, Error = zbus::zvariant::Error>,
    {
        Ok(T::try_from(self.property(path, interface, property).await?)?)
    }

    async fn property(
        &mut self,
        path: &OwnedObjectPath,
        interface: &str,
        property: &str,
    ) -> Result<OwnedValue, SystemdError> {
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

/// Returns whether systemd, as the first process of the system, has started this process as root. Only then do the
/// services of this daemon become units: a daemon that somebody starts by hand must not change the system's units.
pub fn runs_this_process() -> bool {
    let is_root = rustix::process::geteuid().is_root();
    is_root && parent_id() == 1 && Path::new("/run/systemd/system").is_dir()
}
