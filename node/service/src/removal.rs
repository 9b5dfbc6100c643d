//! Cleans up after a group is removed: stops everything that baton has started, and deletes its
//! units. The service's data stays.
//!
//! The group may already be gone from the server's configuration, so the units are found by name.

use std::path::Path;

use baton_base::id::GroupName;
use baton_base::slot::Slot;
use baton_spec::service::ProcessSpec;

use super::directory::GroupDirectory;
use super::environment::RUN_VARIABLES_FILE;
use super::launch::{slot_link, state_dir};
use super::leftovers::{self, JOBS_DIR, entries};
use super::shim::SOCKET_FILE;
use super::shim::client::{ServiceHandle, ShimCommand};
use super::supervisor::shim_workers;
use super::systemd::{self, Systemd, UNIT_DIR, environment, task, unit_file};
use baton_host::build_caches;
use baton_host::config::generated_unit_name;
use baton_host::store::Store;

/// Header of each unit file that baton generates. The name is not enough, because an admin's unit
/// may have the same one.
const WRITTEN_BY_BATON: &str = "# Written by baton";

/// Paths that the removal of a group's service needs.
pub(super) struct Removal<'a> {
    pub(super) group: &'a GroupName,
    /// Directory at which the server shows the release, if the configuration still names it.
    pub(super) directory: Option<GroupDirectory>,
    pub(super) run_dir: &'a Path,
    pub(super) store: &'a Store,
    pub(super) shim: &'a ShimCommand,
}

impl Removal<'_> {
    /// Performs the remaining steps. It is safe to call again after an error or a crash.
    pub(super) async fn run(&self) -> Result<(), String> {
        let jobs_dir = self.run_dir.join(JOBS_DIR).join(self.group.as_str());
        let runs = Vec::from_iter(entries(&jobs_dir).flat_map(|job| entries(&job)));
        runs.iter().for_each(|run| leftovers::forget(run));
        if systemd::runs_this_process() {
            remove_units(self.group).await?;
            crate::ports::open_all_except(|group| group != self.group);
            if let Err(error) = build_caches::remove(self.group) {
                tracing::warn!(%error, group = %self.group, "cannot remove the caches of builds");
            }
            let _ = std::fs::remove_dir(build_caches::home(self.group)); // only if no admin has put anything there
        }
        let instances = Slot::BOTH.map(|slot| slot.with_name(self.group));
        let state_dirs = instances.each_ref().map(|it| state_dir(self.run_dir, it));
        for dir in state_dirs
            .iter()
            .cloned()
            .chain(runs)
            .chain(shim_workers::worker_dirs(self.run_dir, self.group))
        {
            self.stop_under_shim(&dir).await?;
        }
        if let Some(directory) = &self.directory {
            let tree = self.store.current_link(self.group.as_str()).canonicalize().ok();
            directory.restore_original(tree.as_deref()).map_err(directory.error_context())?;
        }
        for link in instances.iter().map(slot_link).chain([self.group.to_string()]) {
            self.store.remove_current(&link).map_err(|it| it.to_string())?;
        }
        // A shim keeps its directory, and a killed command may have left the variables file of a
        // build behind.
        let variables_files = state_dirs.iter().map(|dir| dir.join(RUN_VARIABLES_FILE));
        variables_files
            .chain([environment::build_env_file(self.group.as_str())])
            .for_each(|it| _ = std::fs::remove_file(it));
        // If these files stayed, a new service of the group would count as stopped by an admin.
        for dir in state_dirs.iter().filter(|dir| !dir.join(SOCKET_FILE).exists()) {
            baton_files::remove::tree(dir)
                .map_err(|error| format!("{}: {error}", dir.display()))?;
        }
        Ok(())
    }

    async fn stop_under_shim(&self, dir: &Path) -> Result<(), String> {
        if dir.join(SOCKET_FILE).exists() {
            let (handle, run) =
                (ServiceHandle::new(dir, self.shim.clone()), ProcessSpec::for_custom_unit());
            handle.stop(run.signal(), run.stop_timeout).await.map_err(|it| it.to_string())?;
        }
        Ok(())
    }
}

/// Stops and removes every unit that baton has written for a group.
pub async fn remove_units(group: &GroupName) -> Result<(), String> {
    let main_unit = generated_unit_name(group);
    let stem = main_unit.trim_end_matches(".service");
    let is_group_unit = |name: &str| {
        name.strip_prefix(stem)
            .is_some_and(|rest| matches!(rest, ".service" | ".socket") || rest.starts_with(':'))
    };
    let is_generated = |file: &Path| {
        std::fs::read_to_string(file).is_ok_and(|text| text.starts_with(WRITTEN_BY_BATON))
    };
    let mut systemd = Systemd::default();
    let files = entries(Path::new(UNIT_DIR)).filter(|file| file.is_file());
    for file in files.collect::<Vec<_>>() {
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        if is_group_unit(&name) && is_generated(&file) {
            systemd.clear(&name).await.map_err(|error| format!("{name}: {error}"))?;
            environment::remove_kept_output(&name);
            unit_file::remove_named(&name).map_err(|error| format!("{name}: {error}"))?;
        }
    }
    let is_job = |name: &str| task::is_job_of(name, group);
    systemd.clear_runs(is_job).await.map_err(|it| it.to_string())?;
    systemd.reload().await.map_err(|it| it.to_string())
}
