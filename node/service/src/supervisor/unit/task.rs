//! Runs the tasks and jobs of a release, each in its own systemd unit.

use std::path::PathBuf;

use baton_rollout::task::state::TaskOutcome;
use baton_spec::service::ProcessSpec;
use tokio::time::{Instant, sleep};

use super::{POLL_INTERVAL, UnitSupervisor};
use crate::container::{Container, VolumeUser};
use crate::environment::{ServiceEnvironment, setting_lines};
use crate::launch::{Launch, TaskLaunch, TaskTrigger};
use crate::leftovers;
use crate::supervisor::blocking;
use crate::systemd::environment::{self, ExportHandling};
use crate::systemd::task::{TaskUnitState, free_unit_name, ignore_failure, is_task, render, write};
use crate::systemd::{container, drop_in, stderr, unit_file};
use crate::tasks::{self, lost_reason};

/// Separate from the service's variables, because a task may belong to a different release.
const TASK_VARIABLES_FILE: &str = "task-variables";

impl UnitSupervisor {
    /// Runs a task, and returns its outcome.
    pub(crate) async fn run_task(&mut self, task: &TaskLaunch) -> TaskOutcome {
        let held_units = self
            .job_marker_dir(task)
            .map(|marker| leftovers::held_units(&marker))
            .unwrap_or_default();
        let name = free_unit_name(&self.launcher.group, &task.trigger, &held_units);
        if let Err(reason) = self.prepare_task(task, &name).await {
            return TaskOutcome::Failed { reason };
        }
        if let Err(error) = self.systemd.start(&name).await {
            let state = self.systemd.task_state(&name).await;
            if error.is_rejection() && state.is_ok_and(|state| state == TaskUnitState::Unknown) {
                return TaskOutcome::Failed { reason: error.to_string() };
            }
            // The task may be running even though systemd did not respond, so check its state.
            tracing::warn!(unit = name, %error, "starting a task");
        }
        self.wait_for_task(task).await
    }

    /// Waits for a task that may already have been started, and returns its outcome.
    pub(crate) async fn wait_for_task(&mut self, task: &TaskLaunch) -> TaskOutcome {
        let name = self.job_marker_dir(task).and_then(|marker| leftovers::unit_in(&marker));
        let name = name.unwrap_or_else(|| free_unit_name(&self.launcher.group, &task.trigger, &[]));
        if self.job_marker_dir(task).is_some_and(|marker| !marker.exists()) {
            return TaskOutcome::Unknown { reason: lost_reason() };
        }
        let started = Instant::now();
        loop {
            match self.systemd.task_state(&name).await {
                Ok(TaskUnitState::Running) => {}
                Ok(TaskUnitState::Succeeded) => return TaskOutcome::Succeeded,
                Ok(TaskUnitState::Failed { invocation, code }) => {
                    let summary = match code {
                        0 => "the env_command in node.toml has failed".to_owned(),
                        code => format!("exit code {code}"),
                    };
                    let reason = self.task_failure_report(&name, &summary, &invocation).await;
                    return TaskOutcome::Failed { reason };
                }
                Ok(TaskUnitState::Interrupted { invocation, result }) => {
                    let summary = match result.as_str() {
                        "timeout" => {
                            format!("{name} has ended with timeout after {:?}", task.timeout)
                        }
                        _ => format!("{name} has ended with {result}"),
                    };
                    let reason = self.task_failure_report(&name, &summary, &invocation).await;
                    return TaskOutcome::Unknown { reason };
                }
                Ok(TaskUnitState::Unknown) => {
                    return TaskOutcome::Unknown { reason: lost_reason() };
                }
                Err(error) => tracing::warn!(unit = name, %error, "the state of a task"),
            }
            // Most tasks end within seconds, and the rollout waits for them.
            sleep((started.elapsed() / 50).clamp(POLL_INTERVAL / 10, POLL_INTERVAL)).await;
        }
    }

    /// Returns the directory that marks a job's unit as set up for this run, or `None` for a task.
    /// Runs of a job reuse its units, so without the marker, the unit's result belongs to an
    /// earlier run.
    fn job_marker_dir(&self, task: &TaskLaunch) -> Option<PathBuf> {
        let run_dir = self.dir.parent().filter(|_| matches!(task.trigger, TaskTrigger::Job(_)))?;
        Some(tasks::directory(run_dir, &task.trigger))
    }

    /// Writes the unit of a task.
    async fn prepare_task(&mut self, task: &TaskLaunch, name: &str) -> Result<(), String> {
        let TaskLaunch { trigger, launch, command, timeout } = task;
        let run = ProcessSpec { command: command.clone(), ..launch.spec.run.clone() };
        let variables = match trigger {
            TaskTrigger::Task(..) => TASK_VARIABLES_FILE.to_owned(),
            TaskTrigger::Job(id) => format!("job-{}-variables", id.job),
        };
        // This may wait for the directory's lock, which must not delay the node's reports.
        let (launcher, launch_copy) = (self.launcher.clone(), launch.clone());
        blocking(move || launcher.validate_and_claim(&launch_copy)).await?;
        self.prepare_files(launch).await?;
        let (settings, command) = if let Some(service) = &launch.container {
            let unmigrated_paths =
                self.launcher.provision_volumes(launch, VolumeUser::Auxiliary).await?;
            // Some data is not in its volume yet. A task such as a migration would modify a copy
            // that nobody uses, so it fails. A job runs without those volumes, as it did before
            // `persist` was set.
            if !unmigrated_paths.is_empty() && matches!(trigger, TaskTrigger::Task(..)) {
                return Err(self.launcher.task_blocked_message(&unmigrated_paths));
            }
            self.task_in_container(
                (name, &variables),
                launch,
                &service.without_volumes(&unmigrated_paths),
                &run,
            )?
        } else {
            unit_file::check_privileges(&self.unit, &run)?;
            let command = unit_file::command(&launch.tree, &self.unit.directory, &run.command);
            let command = match trigger {
                TaskTrigger::Task(..) => stderr::wrap_command(command),
                TaskTrigger::Job(_) => ignore_failure(&command),
            };
            (self.service_settings_lines(name, Some(launch), &variables).await?, command)
        };
        let title = format!("{trigger} of {} {}", self.launcher.group, launch.version);
        let clear_result = match trigger {
            TaskTrigger::Task(..) => self.systemd.clear_runs(is_task).await,
            TaskTrigger::Job(_) => self.systemd.clear(name).await,
        };
        clear_result.map_err(|it| it.to_string())?;
        let write_result = write(name, &render((trigger, &title), &settings, &command, *timeout));
        let has_changed = write_result.map_err(|error| format!("{name}: {error}"))?;
        // A reload keeps systemd busy for a while, and some jobs run each minute.
        if has_changed || self.systemd.needs_reload(name).await.unwrap_or(true) {
            self.systemd.reload().await.map_err(|it| it.to_string())?;
        }
        self.job_marker_dir(task)
            .map_or(Ok(()), |marker| tasks::prepare_run(&marker, task, Some(name)))
    }

    /// Returns the settings and the command of a unit that runs a task beside the container of the
    /// `service`.
    fn task_in_container(
        &self,
        (name, variables): (&str, &str),
        launch: &Launch,
        service: &Container,
        run: &ProcessSpec,
    ) -> Result<(String, String), String> {
        let (unit, variables) = (self.unit.with_name(name), self.variables_file(launch, variables));
        self.write_variables(launch, run, &variables)?;
        let auxiliary = service.auxiliary(unit.container_name());
        let settings = container::settings(&unit, &auxiliary) + &environment::cleanup_line(&unit);
        let settings =
            format!("{settings}ExecStartPost=-{}\n", container::removal_command(&auxiliary));
        Ok((settings, container::command(&unit, &auxiliary, run, &variables)))
    }

    /// Returns the environment in which an admin's command runs next to the `service` container, in
    /// a unit called `name`.
    pub(crate) fn container_environment(
        &self,
        name: &str,
        launch: &Launch,
        service: &Container,
        variables: &str,
    ) -> Result<ServiceEnvironment, String> {
        let (unit, variables) = (self.unit.with_name(name), self.variables_file(launch, variables));
        self.write_variables(launch, &launch.spec.run, &variables)?;
        let auxiliary = service.auxiliary(unit.container_name());
        Ok(ServiceEnvironment::Container {
            settings: setting_lines(&container::settings(&unit, &auxiliary)),
            client: container::client_args(&unit, &auxiliary, &launch.spec.run, &variables),
            image: auxiliary.image.to_string(),
            unit: unit.name,
        })
    }

    /// Returns the unit lines that give the unit `name` the service's user, files and settings, for
    /// this release. Writes its environment variables to the file `variables`.
    pub(crate) async fn service_settings_lines(
        &mut self,
        name: &str,
        launch: Option<&Launch>,
        variables: &str,
    ) -> Result<String, String> {
        self.write_env_copy_unit().await?;
        // Using another unit name gives the variables that `env_command` prints a separate file.
        let unit = self.unit.with_name(name);
        let cleanup_line = environment::cleanup_line(&unit);
        let service = &self.unit.name;
        let generated_file = match self.has_drop_in() {
            true => drop_in::path(&self.unit),
            false => unit_file::path(&self.unit),
        };
        let inherited_lines = self.systemd.inheritable_settings(service, &generated_file).await;
        let inherited_lines = inherited_lines.map_err(|error| format!("{service}: {error}"))?;
        if self.has_drop_in() {
            let inherited_lines =
                inherited_lines.ok_or_else(|| format!("systemd cannot load {service}"))?;
            let unit = self.with_group_variables(&unit, launch, variables)?;
            let tree = launch.map(|launch| self.launcher.mountable_tree(launch)).transpose()?;
            let (directory, baton_lines) = (
                unit.directory.display(),
                drop_in::settings(&unit, tree.as_deref(), ExportHandling::Stripped),
            );
            let writable_mounts =
                launch.map(|it| self.launcher.writable_mounts(it)).unwrap_or_default();
            return Ok(format!(
                "WorkingDirectory={directory}\n{inherited_lines}{baton_lines}{writable_mounts}{cleanup_line}"
            ));
        }
        let launch = launch.ok_or("no release is installed on this server yet")?;
        let variables = self.dir.join(variables);
        self.write_variables(launch, &launch.spec.run, &variables)?;
        let user = &self.launcher.user().unwrap_or_default();
        let unit_spec = unit_file::UnitSpec {
            title: String::new(),
            tree: &self.launcher.mountable_tree(launch)?,
            writable_mounts: self.launcher.writable_mounts(launch),
            inherited_lines: self.launcher.inherited_lines(&unit)?,
            former_directory: self.launcher.config.former_directory.as_deref(),
            run: &launch.spec.run,
            user,
            sandbox_lines: self.launcher.sandbox_lines(launch, user),
            home: self.launcher.home(),
            data_dir: &self.data_dir,
            variables: &variables,
        };
        let (baton_lines, inherited_lines) =
            (unit_file::settings(&unit, &unit_spec), inherited_lines.unwrap_or_default());
        Ok(format!("{baton_lines}{inherited_lines}{cleanup_line}"))
    }
}
