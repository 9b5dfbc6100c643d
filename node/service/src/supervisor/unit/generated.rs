//! Writes the systemd units for services that baton runs itself, as executables or as containers.

use std::path::{Path, PathBuf};

use baton_base::id::ReleaseId;
use baton_spec::service::ProcessSpec;

use super::UnitSupervisor;
use crate::container::Container;
use crate::kind::StopSettingsSource;
use crate::launch::Launch;
use crate::settings_hashes::SETTINGS_FILE;
use crate::systemd::{SystemdError, container, stop, unit_file};
use baton_files::access::FileAccess;
use baton_host::config::UnitConfig;
use baton_host::store::write_atomically;

/// File with a release's environment variables.
pub(super) const VARIABLES_FILE: &str = "variables";

/// A release's service or one of its workers, with the unit that runs it.
pub(super) struct UnitProcess<'a> {
    pub(super) unit: &'a UnitConfig,
    pub(super) run: &'a ProcessSpec,
    pub(super) container: Option<&'a Container>,
    /// Name of the file for its environment variables.
    pub(super) variables_file_name: &'a str,
}

impl UnitSupervisor {
    /// Writes the unit file that runs a release. Returns whether it has changed.
    pub(super) async fn write_unit(&mut self, release: ReleaseId) -> Result<bool, String> {
        let launch = self.launcher.load_for(release, self.audience())?;
        if launch.spec.needs_custom_unit() {
            return Err(
                "its baton.toml has no [run], and node.toml names no unit for the group".to_owned()
            );
        }
        let unit = &self.unit.clone();
        let process = UnitProcess {
            unit,
            run: &launch.spec.run,
            container: launch.container.as_ref(),
            variables_file_name: VARIABLES_FILE,
        };
        let text = self.with_socket(self.unit_text(&launch, &process)?);
        let text = self.with_old_stop_lines(unit, text).await?;
        self.put_unit(&text).map_err(error_at(&unit_file::path(unit)))
    }

    /// If the running process has other stop settings than the new unit `text`, appends the lines
    /// that stop it in the old way.
    pub(super) async fn with_old_stop_lines(
        &mut self,
        unit: &UnitConfig,
        text: String,
    ) -> Result<String, String> {
        let Ok(current_text) = std::fs::read_to_string(unit_file::path(unit)) else {
            return Ok(text);
        };
        let state = self.systemd.state(&unit.name).await.map_err(|it| it.to_string())?;
        let Some(invocation) = state.live_invocation() else { return Ok(text) };
        let lines = stop::for_old_process(&current_text, invocation, &text);
        self.has_old_stop_lines |= !lines.is_empty();
        Ok(text + &lines)
    }

    /// Removes the lines of [`Self::with_old_stop_lines`] from each unit whose old process has
    /// exited.
    pub(super) async fn remove_old_stop_lines(&mut self) -> Result<(), SystemdError> {
        if !self.has_old_stop_lines
            || self.launcher.kind.stop_settings_source() == StopSettingsSource::Unit
        {
            return Ok(());
        }
        let mut any_remain = false;
        for unit in self.installed_worker_units().into_iter().chain([self.unit.clone()]) {
            let path = unit_file::path(&unit);
            let text = std::fs::read_to_string(&path).unwrap_or_default();
            if !stop::has_old_process(&text) {
                continue;
            }
            let state = self.systemd.state(&unit.name).await?;
            let Some(stripped_text) = stop::without_old_process(&text, state.live_invocation())
            else {
                any_remain = true;
                continue;
            };
            unit_file::install(&unit, stripped_text)
                .map_err(|error| SystemdError::File(path, error))?;
            self.systemd.reload().await?;
        }
        self.has_old_stop_lines = any_remain;
        Ok(())
    }

    /// Writes the unit file that watches an adopted container. Returns whether it has changed.
    pub(super) fn write_watcher_unit(&self) -> Result<bool, String> {
        let config = self.launcher.config.container.as_ref();
        let Some((engine, name)) = config.and_then(|it| Some((it.engine, it.name.as_ref()?)))
        else {
            return Ok(false);
        };
        let text = container::render_watcher(&self.unit, engine, name, &self.data_dir)?;
        self.put_unit(&text).map_err(error_at(&unit_file::path(&self.unit)))
    }

    /// Writes the variables of a process, and returns the text of its unit.
    pub(super) fn unit_text(
        &self,
        launch: &Launch,
        process: &UnitProcess<'_>,
    ) -> Result<String, String> {
        let UnitProcess { unit, run, container, variables_file_name: variables } = *process;
        if container.is_none() {
            unit_file::check_privileges(unit, run)?;
        }
        let variables_path = &self.variables_file(launch, variables);
        self.write_variables(launch, run, variables_path)?;
        let title = format!("{} {}", self.launcher.group, launch.version);
        let user = &self.launcher.user().unwrap_or_default();
        let unit_spec = unit_file::UnitSpec {
            title,
            tree: &self.launcher.mountable_tree(launch)?,
            writable_mounts: self.launcher.writable_mounts(launch),
            inherited_lines: self.launcher.inherited_lines(unit)?,
            former_directory: self.launcher.config.former_directory.as_deref(),
            run,
            user,
            sandbox_lines: self.launcher.sandbox_lines(launch, user),
            home: self.launcher.home(),
            data_dir: &self.data_dir,
            variables: variables_path,
        };
        let cleanup_lines = if *unit == self.unit {
            self.launcher.stale_cleanup_lines(launch)
        } else {
            String::new()
        };
        match container {
            Some(container) => container::with_rescue(
                &container::render(unit, &unit_spec, container),
                &self.launcher.group,
            ),
            None => Ok(unit_file::render(unit, &unit_spec, &cleanup_lines)),
        }
    }

    /// Adds the database rescue to container units that an older baton wrote. Restarts nothing.
    pub(super) async fn add_rescue_hook(&mut self) -> Result<(), String> {
        for unit in self.installed_worker_units().into_iter().chain([self.unit.clone()]) {
            let path = unit_file::path(&unit);
            let current_text = std::fs::read_to_string(&path).unwrap_or_default();
            let text = container::with_rescue(&current_text, &self.launcher.group)?;
            if container::is_container_unit(&current_text) && text != current_text {
                unit_file::install(&unit, &text).map_err(error_at(&path))?;
                self.systemd.reload().await.map_err(|error| error.to_string())?;
            }
        }
        Ok(())
    }

    /// Containers get a separate file, because the engines read a different format than systemd.
    pub(super) fn variables_file(&self, launch: &Launch, name: &str) -> PathBuf {
        self.dir.join(if launch.container.is_some() {
            format!("container-{name}")
        } else {
            name.to_owned()
        })
    }

    /// Writes the environment variables of a process.
    pub(super) fn write_variables(
        &self,
        launch: &Launch,
        run: &ProcessSpec,
        file: &Path,
    ) -> Result<(), String> {
        let (id, version) = (launch.release.to_string(), launch.version.as_str());
        let baton_variables = [
            ("BATON_RELEASE", id.as_str()),
            ("BATON_VERSION", version),
            ("BATON_GROUP", self.launcher.group.as_str()),
        ];
        let proxies = self.launcher.proxies_variable(&self.dir, launch);
        let variables = baton_variables
            .into_iter()
            .chain(proxies.iter().map(|(name, value)| (name.as_str(), value.as_str())))
            .chain(run.env.iter().map(|(name, value)| (name.as_str(), value.as_str())));
        let text = match launch.container {
            Some(_) => container::render_env_file(variables),
            None if self.launcher.config.converted.is_some() => {
                unit_file::render_env_file(variables)
            }
            None => unit_file::render_env_file([("LANG", "C.UTF-8")].into_iter().chain(variables)),
        };
        self.write_private(file, &text)
    }

    /// Writes the group's variables to a file named after `name`, and returns the adopted unit's
    /// configuration with that file added.
    pub(super) fn with_group_variables(
        &self,
        unit: &UnitConfig,
        launch: Option<&Launch>,
        name: &str,
    ) -> Result<UnitConfig, String> {
        let variables =
            launch.into_iter().flat_map(|launch| self.launcher.group_variables(&launch.revision));
        let (text, mut unit) = (
            unit_file::render_env_file(variables.map(|(name, value)| (name.as_str(), value))),
            unit.clone(),
        );
        if !text.is_empty() {
            let file = self.dir.join(format!("group-{name}"));
            self.write_private(&file, &text)?;
            unit.environment.group_file = Some(file);
        }
        Ok(unit)
    }

    /// Writes a file that other users must not read.
    fn write_private(&self, file: &Path, text: &str) -> Result<(), String> {
        FileAccess::Private.ensure_directory(&self.dir).map_err(error_at(&self.dir))?;
        FileAccess::Private.restrict_directory(&self.dir).map_err(error_at(&self.dir))?;
        write_atomically(file, text.as_bytes()).map_err(|error| error.to_string())
    }

    /// Stops the unit if its next unit file could not remove the current container, for example
    /// after a change of engine.
    pub(super) async fn stop_if_container_changes(
        &mut self,
        unit: &UnitConfig,
        next_container: Option<&Container>,
    ) -> Result<(), String> {
        let current_text = std::fs::read_to_string(unit_file::path(unit)).unwrap_or_default();
        let has_same_removal_command = next_container
            .is_some_and(|next| current_text.contains(&container::removal_command(next)));
        if self.launcher.kind.stop_settings_source() == StopSettingsSource::Unit
            || has_same_removal_command
            || !container::is_container_unit(&current_text)
        {
            return Ok(());
        }
        // If this file remained, the next daemon would conclude that an admin stopped the service.
        if *unit == self.unit {
            self.remove_state_file(SETTINGS_FILE).map_err(|error| error.to_string())?;
        }
        self.systemd.stop(&unit.name).await.map_err(|error| error.to_string())
    }
}

pub(super) fn error_at(path: &Path) -> impl Fn(std::io::Error) -> String {
    move |error| format!("{}: {error}", path.display())
}
