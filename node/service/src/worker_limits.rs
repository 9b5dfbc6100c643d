//! Stops the workers of a group that must not run here: all of them during maintenance, and those
//! with `once` unless this server holds the singleton lease. The active instance starts the workers
//! that may run.
//!
//! systemd can start units without baton, so two marker files control what it may start. The marker
//! for `once` is in `/run`, so a boot deletes it. The maintenance marker survives a boot. Units are
//! found by name, because the group may already be gone from the configuration.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use baton_base::id::GroupName;
use baton_rollout::worker::state::WorkerLimits;
use tokio::sync::{Mutex, MutexGuard, watch};

use crate::boot;
use crate::leftovers::entries;
use crate::retry::Retry;
use crate::shim::client::ShimCommand;
use crate::supervisor::shim_workers;
use crate::supervisor::unit::workers::{HALTED, WORKERS_RECORD};
use crate::systemd::{self, Systemd, SystemdError, UNIT_DIR, UnitState};
use baton_files::access::FileAccess;
use baton_host::config::generated_unit_name;
use baton_host::store::write_atomically_with;

/// Directory with a file for each group whose workers with `once` may run here.
const LEASE_DIR: &str = "/run/baton-once";

/// Marker files in a group's state directory. The first exists while the workers are halted, the
/// second while the site is closed.
const MAINTENANCE_FILE: &str = "maintenance";
const SITE_CLOSED_FILE: &str = "site-closed";

/// Drop-in file that keeps systemd from starting a worker during maintenance.
const DROP_IN: &str = "baton-maintenance.conf";

/// How often to check on workers that are finishing their jobs.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Returns the lines that are appended to the unit of a worker with `once`.
pub(crate) fn once_lines(group: &GroupName) -> String {
    format!("\n[Unit]\nConditionPathExists={LEASE_DIR}/{group}\n")
}

/// Returns whether the group with its state in `dir` is in maintenance.
pub(crate) fn is_halted(dir: &Path) -> bool {
    dir.join(MAINTENANCE_FILE).exists()
}

/// Returns whether the group's nginx site must serve the maintenance page.
pub(crate) fn is_site_closed(dir: &Path) -> bool {
    dir.join(SITE_CLOSED_FILE).exists()
}

/// Desired and applied worker limits of one group. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct SharedWorkerLimits {
    desired: watch::Sender<WorkerLimits>,
    applied: Arc<Mutex<WorkerLimits>>,
}

impl SharedWorkerLimits {
    pub(crate) fn set_desired(&self, limits: WorkerLimits) {
        self.desired.send_replace(limits);
    }

    pub(crate) fn is_desired(&self, limits: WorkerLimits) -> bool {
        *self.desired.borrow() == limits
    }

    /// Locks the applied limits. Hold the lock while starting a worker.
    pub(crate) async fn lock(&self) -> MutexGuard<'_, WorkerLimits> {
        self.applied.lock().await
    }
}

/// Applies one [`WorkerLimits`].
pub(crate) struct WorkerLimiter {
    pub(crate) group: GroupName,
    pub(crate) target_limits: WorkerLimits,
    pub(crate) shared_limits: SharedWorkerLimits,
    /// Units of adopted workers.
    pub(crate) adopted_units: Vec<String>,
    pub(crate) run_dir: PathBuf,
    pub(crate) shim: ShimCommand,
}

impl WorkerLimiter {
    /// Returns once no forbidden worker is running, or `None` if newer limits have superseded
    /// these.
    pub(crate) async fn apply(&self) -> Option<()> {
        let mut retry = Retry::new(&self.group, "stopping workers");
        let mut systemd = systemd::runs_this_process().then(Systemd::default);
        let mut is_first_attempt = true;
        loop {
            let mut applied = self.shared_limits.lock().await;
            self.shared_limits.is_desired(self.target_limits).then_some(())?;
            let stop_result = self
                .step(systemd.as_mut(), is_first_attempt)
                .await
                .map_err(|error| error.to_string());
            if stop_result.is_ok() {
                (*applied, is_first_attempt) = (self.target_limits, false);
            }
            drop(applied);
            let stop_result = match stop_result {
                Ok(true) => shim_workers::stop_forbidden(
                    &self.run_dir,
                    &self.group,
                    &self.shim,
                    self.target_limits,
                )
                .await
                .map(|()| true),
                other => other,
            };
            match stop_result {
                Ok(true) => return Some(()),
                Ok(false) => tokio::time::sleep(POLL_INTERVAL).await,
                Err(error) => retry.wait_after_failure(&error).await,
            }
        }
    }

    /// Writes the marker files, and requests the stops. Returns whether all forbidden units have
    /// stopped.
    async fn step(
        &self,
        systemd: Option<&mut Systemd>,
        is_first_attempt: bool,
    ) -> Result<bool, SystemdError> {
        let (dir, is_in_maintenance) =
            (self.run_dir.join(self.group.as_str()), self.target_limits.maintenance.is_some());
        let (was_halted, maintenance_marker) = (is_halted(&dir), dir.join(MAINTENANCE_FILE));
        if is_in_maintenance {
            write_or_remove(FileAccess::Private, &dir.join(WORKERS_RECORD), Some(HALTED))?;
        }
        write_or_remove(
            FileAccess::Private,
            &dir.join(SITE_CLOSED_FILE),
            self.target_limits.closes_site.then_some(""),
        )?;
        write_or_remove(FileAccess::Private, &maintenance_marker, is_in_maintenance.then_some(""))?;
        let Some(systemd) = systemd else { return Ok(true) };
        write_or_remove(
            FileAccess::Public,
            &Path::new(LEASE_DIR).join(self.group.as_str()),
            self.target_limits.allows_once().then_some(""),
        )?;

        // A drop-in directory whose name ends with a dash applies to all units with that prefix.
        let prefix = generated_unit_name(&self.group).replace(".service", ":worker-");
        let text = format!(
            "# Written by baton for a maintenance.\n[Unit]\nConditionPathExists=!{}\n",
            maintenance_marker.display()
        );
        for unit in self.adopted_units.iter().chain([&format!("{prefix}.service")]) {
            let directory = Path::new(UNIT_DIR).join(format!("{unit}.d"));
            write_or_remove(
                FileAccess::Public,
                &directory.join(DROP_IN),
                is_in_maintenance.then_some(&text),
            )?;
            let _ = std::fs::remove_dir(directory); // only if it is empty
        }
        if is_first_attempt && (is_in_maintenance || was_halted) {
            systemd.reload().await?;
        }
        let names = entries(Path::new(UNIT_DIR))
            .filter_map(|file| Some(file.file_name()?.to_str()?.to_owned()));
        let generated_units =
            names.filter(|name| name.starts_with(&prefix) && name.ends_with(".service"));
        let mut all_stopped = true;
        for unit in Vec::from_iter(generated_units.chain(self.adopted_units.clone())) {
            if was_halted {
                boot::unblock_unit(&unit);
            }
            let is_once = || {
                std::fs::read_to_string(Path::new(UNIT_DIR).join(&unit))
                    .is_ok_and(|text| text.contains(&once_lines(&self.group)))
            };
            if is_in_maintenance || (!self.target_limits.allows_once() && is_once()) {
                // Check the job first: once a job is done, it has already set the unit's state.
                let has_job = systemd.has_job(&unit).await?;
                if has_job
                    || !matches!(
                        systemd.state(&unit).await?,
                        UnitState::Inactive | UnitState::Failed { .. }
                    )
                {
                    all_stopped = false;
                    systemd.request_stop(&unit).await?;
                }
            }
        }
        Ok(all_stopped)
    }
}

fn write_or_remove(
    access: FileAccess,
    file: &Path,
    text: Option<&str>,
) -> Result<(), SystemdError> {
    let result = match text {
        Some(text) if std::fs::read_to_string(file).is_ok_and(|current| current == text) => Ok(()),
        Some(text) => access.ensure_directory(file.with_file_name("")).and_then(|()| {
            write_atomically_with(access, file, text.as_bytes()).map_err(io::Error::other)
        }),
        None if file.exists() => std::fs::remove_file(file),
        None => Ok(()),
    };
    result.map_err(|error| SystemdError::File(file.to_owned(), error))
}
