//! Prepares the files that a unit mounts: the release and the `persist` paths.

use super::UnitSupervisor;
use crate::launch::{Launch, Launcher};
use crate::settings_hashes::SETTINGS_FILE;
use crate::supervisor::{Supervisor as _, blocking};
use crate::systemd::{SystemdError, env_file_copy};

impl UnitSupervisor {
    /// Makes the files of a release usable for the service's user, or for the engine.
    pub(super) async fn prepare_files(&mut self, launch: &Launch) -> Result<(), String> {
        if launch.container.is_some() {
            return launch.load_image().await;
        }
        self.write_env_copy_unit().await?;
        let adopted_user = match self.has_drop_in() {
            true => Some(
                self.systemd.settings(&self.unit.name).await.map_err(|it| it.to_string())?.user,
            ),
            false => None,
        };
        let (launcher, launch) = (self.launcher.clone(), launch.clone());
        blocking(move || {
            match adopted_user {
                Some(user) => {
                    launcher.provision_writable(&launch, Some(&user))?;
                    launcher.chown_private_files(&launch, &user)?;
                }
                None => launcher.provision(&launch)?,
            }
            // A task that runs before the first start must be able to write to an existing
            // database.
            if !launcher.has_run(&launcher.group) && launcher.user().is_some() {
                launcher.separate_databases()?;
            }
            launcher.mountable_tree(&launch).map(drop)
        })
        .await
    }

    /// Writes the helper unit that copies the `env_file`, if a copy is needed.
    pub(super) async fn write_env_copy_unit(&mut self) -> Result<(), String> {
        let Some(file) = &self.unit.environment.file else { return Ok(()) };
        match env_file_copy::ensure_unit(file)
            .map_err(|error| format!("the unit that copies {}: {error}", file.display()))?
        {
            true => self.systemd.reload().await.map_err(|it| it.to_string()),
            false => Ok(()),
        }
    }

    /// Just before a restart, moves each database into its own directory and refreshes the
    /// release's mountable tree.
    pub(super) async fn prepare_mounts(&mut self, launch: &Launch) -> Result<(), String> {
        if launch.container.is_some() {
            return Ok(());
        }
        let previous_release = self.main_pid().and_then(|it| self.mounted_release(it).ok()?);
        let separate_databases =
            |launcher: Launcher| blocking(move || launcher.separate_databases());
        let mut open_databases = separate_databases(self.launcher.clone()).await?;
        // Stop the service to close its databases, with two exceptions: other units may depend on
        // an adopted unit, and with two slots the other instance is serving.
        if !open_databases.is_empty()
            && !self.has_drop_in()
            && self.launcher.config.second_slot.is_none()
        {
            self.stop_all().await.map_err(|it| it.to_string())?;
            open_databases = separate_databases(self.launcher.clone()).await?;
        }
        self.launcher.directory().report_in_use(&open_databases);
        let (launcher, launch) = (self.launcher.clone(), launch.clone());
        blocking(move || {
            // Build the previous release's tree now, because the disk may be full at the time of a
            // rollback. Ignore a failure, which recurs if the tree is needed.
            if let Some(previous_launch) = previous_release.and_then(|it| launcher.load(it).ok()) {
                let _ = launcher.mountable_tree(&previous_launch);
            }
            launcher.store.refresh_mountable(launch.release).map_err(|it| it.to_string())?;
            launcher.mountable_tree(&launch).map(drop)
        })
        .await
    }

    /// Stops the service and its workers ahead of their restart.
    async fn stop_all(&mut self) -> Result<(), SystemdError> {
        // If this file remained, the next daemon would conclude that an admin stopped the service.
        self.remove_state_file(SETTINGS_FILE)?;
        for unit in self.installed_worker_units().into_iter().chain([self.unit.clone()]) {
            self.systemd.stop(&unit.name).await?;
        }
        Ok(())
    }
}
