//! Runs workers as systemd units. Workers belong to the group, not to a slot, and run the release
//! of the instance that is in use. A `once` worker runs only on the server that holds the group's
//! singleton lease.
//!
//! So a release takes no job before it is ready, and in a blue-green deployment, green takes none
//! before the switch. A file records the release for which the restarts were queued. If the daemon
//! crashes before writing it, the next daemon queues them again.

use std::collections::BTreeMap;
use std::path::Path;

use baton_agent::service::WorkerState;
use baton_base::id::RevisionId;
use baton_rollout::worker::state::SingletonLease;

use super::UnitSupervisor;
use super::generated::{UnitProcess, error_at};
use crate::adopted::{AdoptionRecord, WORKERS_LINK};
use crate::launch::Launch;
use crate::mesh_settings::last_start_revision;
use crate::systemd::environment::ExportHandling;
use crate::systemd::{SystemdError, UNIT_DIR, UnitState, drop_in, environment, unit_file};
use crate::worker_limits::once_lines;
use baton_files::access::FileAccess;
use baton_host::config::UnitConfig;
use baton_host::store::write_atomically;

/// File in the first slot's directory that records the workers' release.
pub(crate) const WORKERS_RECORD: &str = "workers";

/// Content of the record after maintenance has stopped the workers.
pub(crate) const HALTED: &str = "halted";

/// What one slot's supervisor knows about the workers.
#[derive(Default)]
pub(super) struct WorkerTracker {
    /// Whether the workers must restart even if they already run the right release.
    needs_restart: bool,
    /// Whether no worker of another release is left.
    are_old_workers_gone: bool,
    /// Last observed invocation id of each unit. A quick restart is visible only as a new id.
    invocations: BTreeMap<String, String>,
    /// Singleton lease under which the `once` workers were started.
    once_lease: Option<SingletonLease>,
}

impl WorkerTracker {
    pub(super) fn request_restart(&mut self) {
        self.needs_restart = true;
    }
}

impl UnitSupervisor {
    /// Replaces the workers if needed, and returns their state.
    pub(super) async fn reconcile_worker_units(
        &mut self,
        launch: &Launch,
        is_in_use: bool,
        lease: Option<SingletonLease>,
    ) -> Result<WorkerState, String> {
        let (units, group) = (self.worker_units(launch), self.launcher.group.as_str());
        // The `together` units must keep running too, so watch them like workers.
        let mut watched_units =
            Vec::from_iter(units.iter().cloned().chain(self.launcher.config.together_units()));
        if !is_in_use {
            self.workers.invocations.clear();
            return Ok(if watched_units.is_empty() {
                WorkerState::Running
            } else {
                WorkerState::Replacing
            });
        }
        let record = self.dir.with_file_name(group).join(WORKERS_RECORD);
        let record_text = std::fs::read_to_string(&record).unwrap_or_default();
        let (is_recorded, once_units) =
            (record_text == self.workers_record(launch), self.once_units(launch));
        // Adoption restarts nothing, and the slot gets its link only with the first deployment.
        let is_deployed = || self.launcher.store.current_link(&self.launcher.link_name()).exists();
        if self.workers.needs_restart || (!is_recorded && is_deployed()) {
            self.replace_workers(launch, &units, &record).await?;
            if !units.is_empty() {
                return Ok(WorkerState::Replacing);
            }
        } else if record_text == HALTED {
            self.restart_workers(&units, &once_units).await.map_err(|error| error.to_string())?;
            self.workers = WorkerTracker::default();
            std::fs::remove_file(&record).map_err(error_at(&record))?;
        }
        let state = async {
            self.workers.are_old_workers_gone = self.workers.are_old_workers_gone
                || self.remove_obsolete_workers(&watched_units).await?;
            if lease.is_none() {
                watched_units.retain(|unit| !once_units.contains(unit));
            } else if self.workers.once_lease != lease && !once_units.is_empty() {
                self.start_once_workers(&once_units, lease).await?;
                return Ok(WorkerState::Replacing);
            }
            self.worker_state(&watched_units).await
        };
        state.await.map_err(|error: SystemdError| error.to_string())
    }

    fn once_units(&self, launch: &Launch) -> Vec<UnitConfig> {
        let named_units = self.worker_units(launch).into_iter().zip(launch.spec.workers.keys());
        named_units
            .filter(|(_, name)| !self.has_drop_in() && launch.spec.once_workers.contains(name))
            .map(|(unit, _)| unit)
            .collect()
    }

    /// Starts the `once` workers, unless one from the previous release is still running, possibly
    /// under another name.
    async fn start_once_workers(
        &mut self,
        units: &[UnitConfig],
        lease: Option<SingletonLease>,
    ) -> Result<(), SystemdError> {
        for unit in units {
            if !self.workers.are_old_workers_gone || self.systemd.has_job(&unit.name).await? {
                return Ok(());
            }
        }
        for unit in units {
            self.workers.invocations.remove(&unit.name);
            self.systemd.start(&unit.name).await?;
        }
        self.workers.once_lease = lease;
        Ok(())
    }

    /// Returns the record's content for the running service: its release, plus its settings
    /// revision if it has one.
    fn workers_record(&self, launch: &Launch) -> String {
        match last_start_revision(&self.dir) {
            RevisionId(0) => launch.release.to_string(),
            revision => format!("{} {revision}", launch.release),
        }
    }

    fn worker_units(&self, launch: &Launch) -> Vec<UnitConfig> {
        let config = &self.launcher.config;
        if self.has_drop_in() {
            return config.worker_units().collect();
        }
        let unit =
            |name| config.unit.with_name(&format!("{}{name}.service", config.unit.worker_prefix()));
        launch.spec.workers.keys().map(unit).collect()
    }

    async fn replace_workers(
        &mut self,
        launch: &Launch,
        units: &[UnitConfig],
        record: &Path,
    ) -> Result<(), String> {
        record
            .parent()
            .map_or(Ok(()), |it| FileAccess::Private.ensure_directory(it))
            .map_err(error_at(record))?;
        write_atomically(record, b"").map_err(|it| it.to_string())?;
        if self.has_drop_in() {
            self.write_drop_ins(launch, units)?
        } else {
            self.write_workers(launch, units).await?
        }
        self.restart_workers(units, &self.once_units(launch)).await.map_err(|it| it.to_string())?;
        self.workers = WorkerTracker::default();
        write_atomically(record, self.workers_record(launch).as_bytes())
            .map_err(|it| it.to_string())
    }

    fn write_drop_ins(&self, launch: &Launch, units: &[UnitConfig]) -> Result<(), String> {
        // Workers use their own link. With the group's link, a worker that restarts by itself could
        // run a release that is not ready yet.
        let (store, name) =
            (&self.launcher.store, format!("{}{WORKERS_LINK}", self.launcher.group));
        if !units.is_empty() {
            self.launcher.link_mountable(&name, launch.release)?;
        }
        let link = store.current_link(&name);
        let stays_adopted =
            !AdoptionRecord::load(&self.dir).is_some_and(|adoption| adoption.is_unadopting);
        for unit in units {
            let unit = &self.with_group_variables(unit, Some(launch), "worker-variables")?;
            let text = stays_adopted.then(|| {
                drop_in::render(unit, Some(&link), ExportHandling::Stripped)
                    + &self.launcher.writable_mounts(launch)
            });
            drop_in::write_or_remove(unit, text.as_deref())
                .map_err(error_at(&drop_in::path(unit)))?;
        }
        Ok(())
    }

    async fn write_workers(&mut self, launch: &Launch, units: &[UnitConfig]) -> Result<(), String> {
        // Stop only the removed workers here. The others stop during their restart, once systemd
        // has their new unit files, because an older baton wrote no lines that let a job finish.
        for obsolete_unit in
            self.installed_worker_units().iter().filter(|unit| !units.contains(unit))
        {
            self.systemd.request_stop(&obsolete_unit.name).await.map_err(|it| it.to_string())?;
        }
        for (unit, (name, run)) in units.iter().zip(&launch.spec.workers) {
            let container = launch.container.as_ref().map(|it| it.auxiliary(unit.container_name()));
            let process = UnitProcess {
                unit,
                run,
                container: container.as_ref(),
                variables_file_name: &format!("variables-{name}"),
            };
            self.stop_if_container_changes(unit, process.container).await?;
            let mut text = self.unit_text(launch, &process)?;
            text.extend(
                launch.spec.once_workers.contains(name).then(|| once_lines(&self.launcher.group)),
            );
            let text = self.with_old_stop_lines(unit, text).await?;
            unit_file::install(unit, &text).map_err(error_at(&unit_file::path(unit)))?;
        }
        Ok(())
    }

    /// Queues a restart of the workers, but only a stop for those in `once_units`. Does not
    /// wait, because a worker may take minutes to finish its job.
    async fn restart_workers(
        &mut self,
        units: &[UnitConfig],
        once_units: &[UnitConfig],
    ) -> Result<(), SystemdError> {
        // Stop crashing workers first. Otherwise systemd could start one from its new unit file,
        // and the restart would interrupt its first job.
        for unit in units {
            let state = self.systemd.state(&unit.name).await?;
            let has_crashed = self.systemd.restarts(&unit.name).await.is_ok_and(|it| it > 0);
            if has_crashed || matches!(state, UnitState::Starting | UnitState::Ended { .. }) {
                self.systemd.request_stop(&unit.name).await?;
            }
        }
        if !units.is_empty() {
            self.systemd.reload().await?;
        }
        for unit in units {
            match once_units.contains(unit) {
                true => self.systemd.request_stop(&unit.name).await?,
                false => self.systemd.restart(&unit.name).await?,
            }
        }
        Ok(())
    }

    /// Removes the stopped worker units that are not in `units`. Returns whether all of them are
    /// gone.
    async fn remove_obsolete_workers(
        &mut self,
        units: &[UnitConfig],
    ) -> Result<bool, SystemdError> {
        for obsolete_unit in
            self.installed_worker_units().iter().filter(|unit| !units.contains(unit))
        {
            if self.systemd.has_job(&obsolete_unit.name).await? {
                return Ok(false);
            }
            self.systemd.stop(&obsolete_unit.name).await?; // a boot starts it again
            environment::remove_kept_output(&obsolete_unit.name);
            unit_file::remove(obsolete_unit)
                .map_err(|error| SystemdError::File(unit_file::path(obsolete_unit), error))?;
        }
        Ok(true)
    }

    pub(super) fn installed_worker_units(&self) -> Vec<UnitConfig> {
        let main_unit = &self.launcher.config.unit;
        let files = std::fs::read_dir(UNIT_DIR).into_iter().flatten().flatten();
        let names = files.filter_map(|file| file.file_name().into_string().ok());
        let names = names.filter(|name| {
            name.starts_with(&main_unit.worker_prefix()) && name.ends_with(".service")
        });
        names.map(|name| main_unit.with_name(&name)).collect()
    }

    async fn worker_state(&mut self, units: &[UnitConfig]) -> Result<WorkerState, SystemdError> {
        let mut state = if self.workers.are_old_workers_gone {
            WorkerState::Running
        } else {
            WorkerState::Replacing
        };
        for UnitConfig { name, .. } in units {
            let role = if self.launcher.config.together.contains(name) { "unit" } else { "worker" };
            // Check for a job first: once the job is gone, the state is up to date.
            let ended_invocation =
                match (self.systemd.has_job(name).await?, self.systemd.state(name).await?) {
                    (true, _) | (_, UnitState::Starting) => {
                        state = WorkerState::Replacing;
                        None
                    }
                    (_, UnitState::Running { invocation, .. }) => self
                        .workers
                        .invocations
                        .insert(name.clone(), invocation.clone())
                        .filter(|previous_invocation| *previous_invocation != invocation),
                    (_, UnitState::Ended { invocation } | UnitState::Failed { invocation, .. }) => {
                        Some(invocation)
                    }
                    (_, UnitState::Inactive) => {
                        return Ok(WorkerState::Failed(format!(
                            "the {role} {name} is stopped: systemctl start {name}"
                        )));
                    }
                };
            if let Some(invocation) = ended_invocation {
                let reason = self
                    .failure_report(name, &format!("the {role} {name} has ended"), &invocation)
                    .await;
                let is_success = crate::systemd::journal::has_succeeded(&invocation).await;
                return Ok(WorkerState::Ended { reason, is_success });
            }
        }
        Ok(state)
    }
}
