//! Tasks and jobs of releases, each in a unit of its own.

use std::path::PathBuf;

use baton_rollout::cluster::task::TaskOutcome;
use baton_spec::service::ProcessSpec;
use tokio::time::{Instant, sleep};

use super::{LOOK_EVERY, UnitSupervisor};
use crate::container::{Container, User};
use crate::environment::{ServiceEnvironment, lines};
use crate::launch::{Launch, Occasion, TaskLaunch};
use crate::leftovers;
use crate::supervisor::blocking;
use crate::systemd::environment::Exports;
use crate::systemd::standard_error;
use crate::systemd::task::{TaskState, free_unit_name, is_task, put, sparing_others, text};
use crate::systemd::{container, drop_in, environment, unit_file};
use crate::tasks::{self, lost};

/// Name of the file with the environment variables of a task, which may belong to another release than the service.
const TASK_VARIABLES: &str = "task-variables";

impl UnitSupervisor {
    /// Starts a task, and returns how it has ended.
    pub(crate) async fn run_task(&mut self, task: &TaskLaunch) -> TaskOutcome {
        let held = self.mark_of(task).map(|mark| leftovers::held_units(&mark)).unwrap_or_default();
        let name = free_unit_name(&self.launcher.group, &task.occasion, &held);
        if let Err(reason) = self.prepare_task(task, &name).await {
            return TaskOutcome::Failed { reason };
        }
        if let Err(error) = self.systemd.start(&name).await {
            let state = self.systemd.task(&name).await;
            if error.is_refusal() && state.is_ok_and(|state| state == TaskState::Unknown) {
                return TaskOutcome::Failed { reason: error.to_string() };
            }
            // Without an answer, the task may run nevertheless. Its state says more.
            tracing::warn!(unit = name, %error, "starting a task");
        }
        self.find_task(task).await
    }

    /// Waits for the end of a task that may have been started, and returns how it has ended.
    pub(crate) async fn find_task(&mut self, task: &TaskLaunch) -> TaskOutcome {
        let name = self.mark_of(task).and_then(|mark| leftovers::unit_in(&mark));
        let name =
            name.unwrap_or_else(|| free_unit_name(&self.launcher.group, &task.occasion, &[]));
        if self.mark_of(task).is_some_and(|mark| !mark.exists()) {
            return TaskOutcome::Unknown { reason: lost() };
        }
        let begun = Instant::now();
        loop {
            match self.systemd.task(&name).await {
                Ok(TaskState::Running) => {}
                Ok(TaskState::Succeeded) => return TaskOutcome::Succeeded,
                Ok(TaskState::Failed { invocation, code }) => {
                    let what = match code {
                        0 => "the env_command in node.toml has failed".to_owned(),
                        code => format!("exit code {code}"),
                    };
                    let reason = self.said_by_task(&name, &what, &invocation).await;
                    return TaskOutcome::Failed { reason };
                }
                Ok(TaskState::Interrupted { invocation, result }) => {
                    let what = match result.as_str() {
                        "timeout" => {
                            format!("{name} has ended with timeout after {:?}", task.timeout)
                        }
                        _ => format!("{name} has ended with {result}"),
                    };
                    let reason = self.said_by_task(&name, &what, &invocation).await;
                    return TaskOutcome::Unknown { reason };
                }
                Ok(TaskState::Unknown) => return TaskOutcome::Unknown { reason: lost() },
                Err(error) => tracing::warn!(unit = name, %error, "the state of a task"),
            }
            // Most tasks end within seconds, and the rollout waits for them.
            sleep((begun.elapsed() / 50).clamp(LOOK_EVERY / 10, LOOK_EVERY)).await;
        }
    }

    /// Returns the directory that exists once the unit of a job is set up for this run. The runs of a job share its units, so
    /// without it the unit's result is that of an earlier run.
    fn mark_of(&self, task: &TaskLaunch) -> Option<PathBuf> {
        let run_dir = self.dir.parent().filter(|_| matches!(task.occasion, Occasion::Job(_)))?;
        Some(tasks::directory(run_dir, &task.occasion))
    }

    /// Writes the unit of a task.
    async fn prepare_task(&mut self, task: &TaskLaunch, name: &str) -> Result<(), String> {
        let TaskLaunch { occasion, launch, command, timeout } = task;
        let run = ProcessSpec { command: command.clone(), ..launch.spec.run.clone() };
        let variables = match occasion {
            Occasion::Task(..) => TASK_VARIABLES.to_owned(),
            Occasion::Job(id) => format!("job-{}-variables", id.job),
        };
        // This may wait for the directory, which must not hold up the node's reports.
        let (launcher, admitted) = (self.launcher.clone(), launch.clone());
        blocking(move || launcher.admit(&admitted)).await?;
        self.prepare_files(launch).await?;
        let (settings, command) = if let Some(service) = &launch.container {
            let waiting = self.launcher.provide_volumes(launch, User::Beside).await?;
            // A migration would change a copy that nobody uses. A job goes on as before `persist`.
            if !waiting.is_empty() && matches!(occasion, Occasion::Task(..)) {
                return Err(self.launcher.task_must_wait(&waiting));
            }
            self.task_in_container((name, &variables), launch, &service.without(&waiting), &run)?
        } else {
            unit_file::check(&self.unit, &run)?;
            let command = unit_file::command(&launch.tree, &self.unit.directory, &run.command);
            let command = match occasion {
                Occasion::Task(..) => standard_error::marked(command),
                Occasion::Job(_) => sparing_others(&command),
            };
            (self.settings_of(name, Some(launch), &variables).await?, command)
        };
        let title = format!("{occasion} of {} {}", self.launcher.group, launch.version);
        let cleared = match occasion {
            Occasion::Task(..) => self.systemd.clear_runs(is_task).await,
            Occasion::Job(_) => self.systemd.clear(name).await,
        };
        cleared.map_err(|it| it.to_string())?;
        let written = put(name, &text((occasion, &title), &settings, &command, *timeout));
        let has_changed = written.map_err(|error| format!("{name}: {error}"))?;
        // A reload keeps systemd busy for a while, and some jobs run each minute.
        if has_changed || self.systemd.needs_reload(name).await.unwrap_or(true) {
            self.systemd.reload().await.map_err(|it| it.to_string())?;
        }
        self.mark_of(task).map_or(Ok(()), |mark| tasks::begin(&mark, task, Some(name)))
    }

    /// Returns the settings and the command of a unit that runs a task beside the container of the `service`.
    fn task_in_container(
        &self,
        (name, variables): (&str, &str),
        launch: &Launch,
        service: &Container,
        run: &ProcessSpec,
    ) -> Result<(String, String), String> {
        let (unit, variables) = (self.unit.named(name), self.variables_file(launch, variables));
        self.write_variables(launch, run, &variables)?;
        let own = service.beside(unit.container_name());
        let settings = container::settings(&unit, &own) + &environment::deletion(&unit);
        let settings = format!("{settings}ExecStartPost=-{}\n", container::removal(&own));
        Ok((settings, container::command(&unit, &own, run, &variables)))
    }

    /// Returns how a person's command runs beside the container of the `service`, in a unit called `name`.
    pub(crate) fn container_environment(
        &self,
        name: &str,
        launch: &Launch,
        service: &Container,
        variables: &str,
    ) -> Result<ServiceEnvironment, String> {
        let (unit, variables) = (self.unit.named(name), self.variables_file(launch, variables));
        self.write_variables(launch, &launch.spec.run, &variables)?;
        let own = service.beside(unit.container_name());
        Ok(ServiceEnvironment::Container {
            settings: lines(&container::settings(&unit, &own)),
            client: container::options(&unit, &own, &launch.spec.run, &variables),
            image: own.image.to_string(),
            unit: unit.name,
        })
    }

    /// Returns the lines that give a unit called `name` the user, files and settings of the service, with this release. Its
    /// environment variables are written into the file `variables`.
    pub(crate) async fn settings_of(
        &mut self,
        name: &str,
        launch: Option<&Launch>,
        variables: &str,
    ) -> Result<String, String> {
        self.provide_variables().await?;
        // With another name, the settings that a command prints get a file of their own.
        let unit = self.unit.named(name);
        let deletion = environment::deletion(&unit);
        let service = &self.unit.name;
        let written = match self.has_drop_in() {
            true => drop_in::path(&self.unit),
            false => unit_file::path(&self.unit),
        };
        let inherited = self.systemd.inherited(service, &written).await;
        let inherited = inherited.map_err(|error| format!("{service}: {error}"))?;
        if self.has_drop_in() {
            let inherited = inherited.ok_or_else(|| format!("systemd cannot load {service}"))?;
            let unit = self.with_group_variables(&unit, launch, variables)?;
            let tree = launch.map(|launch| self.launcher.mountable(launch)).transpose()?;
            let (directory, ours) = (
                unit.directory.display(),
                drop_in::settings(&unit, tree.as_deref(), Exports::Read),
            );
            let writable = launch.map(|it| self.launcher.writable_mounts(it)).unwrap_or_default();
            return Ok(format!(
                "WorkingDirectory={directory}\n{inherited}{ours}{writable}{deletion}"
            ));
        }
        let launch = launch.ok_or("no release is installed on this server yet")?;
        let variables = self.dir.join(variables);
        self.write_variables(launch, &launch.spec.run, &variables)?;
        let program = unit_file::Program {
            title: String::new(),
            tree: &self.launcher.mountable(launch)?,
            writable: self.launcher.writable_mounts(launch),
            carried: self.launcher.carried_lines(&unit)?,
            former_directory: self.launcher.config.former_directory.as_deref(),
            run: &launch.spec.run,
            user: &self.launcher.user().unwrap_or_default(),
            home: self.launcher.home(),
            data_dir: &self.data_dir,
            variables: &variables,
        };
        let (ours, inherited) =
            (unit_file::settings(&unit, &program), inherited.unwrap_or_default());
        Ok(format!("{ours}{inherited}{deletion}"))
    }
}
