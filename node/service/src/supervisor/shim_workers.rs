//! Runs workers on a server without systemd. Each worker has its own shim: a small process that
//! owns it and outlives the daemon.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use baton_agent::service::WorkerState;
use baton_base::id::GroupName;
use baton_host::store::write_atomically;
use baton_rollout::worker::state::WorkerLimits;
use baton_spec::service::ProcessSpec;
use tokio_util::task::AbortOnDropHandle;

use super::shim::describe_exit;
use crate::launch::Launch;
use crate::secrets::SecretRedactor;
use crate::shim::client::{ServiceHandle, ShimCommand, ShimError};
use crate::shim::message::{ProcessExit, ShimServiceState, StartParams};

/// Holds the state of all groups' workers, next to the services' state directories.
const WORKERS_DIR: &str = ".workers";

/// Returns the state directories of all workers that the group ever had.
pub(crate) fn worker_dirs(run_dir: &Path, group: &GroupName) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(run_dir.join(WORKERS_DIR).join(group.as_str()));
    entries.into_iter().flatten().flatten().map(|it| it.path()).collect()
}

/// File in a worker's directory that holds its [`WorkerStopSettings`].
const STOP_SETTINGS_FILE: &str = "manner.json";

/// What is needed to stop a worker when its release is not available.
#[derive(serde::Serialize, serde::Deserialize)]
struct WorkerStopSettings {
    is_once: bool,
    signal: i32,
    stop_timeout: std::time::Duration,
}

/// Stops the workers that `limits` does not allow to run, and waits for them to exit.
pub(crate) async fn stop_forbidden(
    run_dir: &Path,
    group: &GroupName,
    program: &ShimCommand,
    limits: WorkerLimits,
) -> Result<(), String> {
    let stops = worker_dirs(run_dir, group).into_iter().map(|dir| async move {
        let (stored_json, defaults) = (
            std::fs::read(dir.join(STOP_SETTINGS_FILE)).unwrap_or_default(),
            ProcessSpec::for_custom_unit(),
        );
        let settings = serde_json::from_slice(&stored_json).unwrap_or(WorkerStopSettings {
            is_once: false,
            signal: defaults.signal(),
            stop_timeout: defaults.stop_timeout,
        });
        if limits.maintenance.is_some() || (settings.is_once && !limits.allows_once()) {
            ServiceHandle::new(dir, program.clone())
                .stop(settings.signal, settings.stop_timeout)
                .await
                .map_err(|error| error.to_string())?;
        }
        Ok::<(), String>(())
    });
    futures::future::try_join_all(Vec::from_iter(stops)).await.map(drop)
}

/// Workers of a group. They belong to no slot, and run the release of the instance that is in use.
pub(crate) struct ShimWorkers {
    group: GroupName,
    run_dir: PathBuf,
    /// Working directory for the workers of a files-only release.
    directory: PathBuf,
    program: ShimCommand,
    /// Whether the workers must restart even if they already run the right release.
    needs_restart: bool,
    /// Settings of the workers known to be running, by state directory.
    running_specs: BTreeMap<PathBuf, ProcessSpec>,
    /// Stops in progress. A worker may take minutes to finish its job.
    stops: Vec<AbortOnDropHandle<()>>,
}

impl ShimWorkers {
    pub(crate) fn new(
        group: GroupName,
        run_dir: PathBuf,
        directory: PathBuf,
        program: ShimCommand,
    ) -> Self {
        Self {
            group,
            run_dir,
            directory,
            program,
            needs_restart: false,
            running_specs: BTreeMap::new(),
            stops: Vec::new(),
        }
    }

    pub(super) fn request_restart(&mut self) {
        self.needs_restart = true;
    }

    /// Stops the workers of other releases, starts those of this one, and returns their state.
    pub(super) async fn reconcile(
        &mut self,
        launch: &Launch,
        secrets: &SecretRedactor,
        has_lease: bool,
    ) -> Result<WorkerState, ShimError> {
        self.stops.retain(|it| !it.is_finished());
        if self.stops.is_empty() {
            self.stop_outdated_workers(launch).await?;
        }
        if !self.stops.is_empty() {
            return Ok(WorkerState::Replacing);
        }
        let mut state = WorkerState::Running;
        for (name, run) in &launch.spec.workers {
            let dir = self.run_dir.join(WORKERS_DIR).join(self.group.as_str()).join(name.as_str());
            let is_once = launch.spec.once_workers.contains(name);
            if is_once && !has_lease {
                self.running_specs.remove(&dir);
                continue;
            }
            let handle = ServiceHandle::new(&dir, self.program.clone());
            let shim_state = handle.ensure_shim().await?.state;
            let has_run = self.running_specs.insert(dir.clone(), run.clone()).is_some();
            match shim_state {
                ShimServiceState::Running(_) => continue,
                ShimServiceState::Ending(_) => return Ok(WorkerState::Replacing),
                ShimServiceState::Exited(exit_report)
                    if has_run && !exit_report.was_stop_requested =>
                {
                    state = WorkerState::Ended {
                        reason: format!(
                            "the worker {name} has {}",
                            describe_exit(&exit_report, secrets)
                        ),
                        is_success: exit_report.exit == ProcessExit::Code(0),
                    };
                }
                ShimServiceState::Exited(_) | ShimServiceState::Idle
                    if state == WorkerState::Running =>
                {
                    state = WorkerState::Replacing
                }
                ShimServiceState::Exited(_) | ShimServiceState::Idle => {}
            }
            let tree = if launch.kind.has_process() { &launch.tree } else { &self.directory };
            let (release, version, group) =
                (launch.release, launch.version.clone(), self.group.clone());
            let (tree, command, env) = (tree.clone(), run.command.clone(), run.env.clone());
            let settings = serde_json::json!(WorkerStopSettings {
                is_once,
                signal: run.signal(),
                stop_timeout: run.stop_timeout
            });
            if let Err(error) =
                write_atomically(&dir.join(STOP_SETTINGS_FILE), settings.to_string().as_bytes())
                && is_once
            {
                return Ok(WorkerState::Failed(format!("the worker {name} cannot start: {error}")));
            }
            handle.start(StartParams { release, version, group, tree, command, env }).await?;
        }
        Ok(state)
    }

    async fn stop_outdated_workers(&mut self, launch: &Launch) -> Result<(), ShimError> {
        for dir in worker_dirs(&self.run_dir, &self.group) {
            let desired_worker =
                launch.spec.workers.iter().find(|(name, _)| dir.ends_with(name.as_str()));
            let handle = ServiceHandle::new(&dir, self.program.clone());
            let is_known = self.running_specs.contains_key(&dir);
            // Do not start a new shim for a worker that only an earlier release had.
            let state = match desired_worker.is_some() || is_known {
                true => handle.ensure_shim().await?.state,
                false => handle.status().await.map_or(ShimServiceState::Idle, |it| it.state),
            };
            let must_stop = match state {
                ShimServiceState::Running(it) if it.release != launch.release => true,
                ShimServiceState::Running(_) => desired_worker.is_none() || self.needs_restart,
                _ => is_known && (desired_worker.is_none() || self.needs_restart),
            };
            if must_stop {
                if let Some((_, run)) = desired_worker {
                    self.running_specs.entry(dir.clone()).or_insert_with(|| run.clone());
                }
                let stop = self.stop(dir);
                self.stops.push(AbortOnDropHandle::new(tokio::spawn(stop)));
            }
        }
        self.needs_restart = false;
        Ok(())
    }

    /// Stops all workers, because the machine is shutting down.
    pub(super) async fn shut_down(&mut self) {
        let stops: Vec<_> = worker_dirs(&self.run_dir, &self.group)
            .into_iter()
            .map(|dir| tokio::spawn(self.stop(dir)))
            .collect();
        for stop in stops {
            let _ = stop.await;
        }
    }

    fn stop(&mut self, dir: PathBuf) -> impl Future<Output = ()> + use<> {
        let run = self.running_specs.remove(&dir).unwrap_or_else(ProcessSpec::for_custom_unit);
        let (handle, group) = (ServiceHandle::new(dir, self.program.clone()), self.group.clone());
        async move {
            if let Err(error) = handle.stop(run.signal(), run.stop_timeout).await {
                tracing::error!(%group, %error, "stopping a worker");
            }
        }
    }
}
