//! Supervises a service through systemd. The unit's processes see the group's release, no matter
//! who starts them.
//!
//! An adopted unit keeps its own user, limits, environment and log, and baton only adds a drop-in.
//! For every other service, baton writes the unit.
//!
//! - `generated`: writes those units
//! - `release_files`: prepares the files that a unit mounts
//! - `slots`: runs two instances side by side
//! - `workers`: replaces a release's workers
//! - `together`: restarts additional adopted units with the service
//! - `task`: runs tasks and jobs in their own units
//! - `php`: runs a site's PHP-FPM
//! - `failure_report`: quotes the output of a failed unit

mod failure_report;
mod generated;
mod php;
mod release_files;
mod slots;
mod task;
mod together;
pub(crate) mod workers;

use std::path::PathBuf;
use std::time::Duration;

use baton_agent::service::WorkerState;
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_base::collect::CollectTree as _;
use baton_base::failpoint::{self, Failpoint};
use baton_base::id::ReleaseId;
use baton_rollout::worker::state::SingletonLease;
use baton_spec::service::ProcessSpec;
use tokio::task::JoinHandle;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep, timeout};

use super::{ProcessState, Supervisor, blocking};
use crate::adopted::AdoptionRecord;
use crate::boot;
use crate::container::release_of_client;
use crate::kind::{self, ReleaseDetection};
use crate::launch::{Audience, Launch, Launcher};
use crate::settings_hashes::{SETTINGS_FILE, SettingsFiles};
use crate::shim::message::StartParams;
use crate::systemd::environment::ExportHandling;
use crate::systemd::{
    JOB_POLL_INTERVAL, Systemd, UnitState, drop_in, environment, mounts, unit_file,
};
use baton_host::config::{UnitConfig, UnitOrigin};
use baton_host::user;
use workers::WorkerTracker;

/// How often the unit's state is read. The next probe also detects a crash.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How long a starting daemon waits for the unit to finish starting or stopping. A crash-looping
/// service never does. It then counts as running but not ready, so that a rollout can fix it.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long systemd may take to notice that a process exited.
const EXIT_DETECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// Short, because supervision of the service is blocked while settings are compared.
const SETTINGS_QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// Supervisor for a service that runs as a systemd unit.
pub struct UnitSupervisor {
    launcher: Launcher,
    unit: UnitConfig,
    /// Directory for the state of the group's service on this node.
    dir: PathBuf,
    data_dir: PathBuf,
    systemd: Systemd,
    poll_interval: Interval,
    /// State that was reported last.
    last_state: Option<UnitState>,
    /// systemd's count of automatic restarts at the last poll.
    restart_count: Option<u32>,
    /// Journal read in progress, with the invocation id that it is for.
    journal_read: Option<(String, JoinHandle<Vec<String>>)>,
    workers: WorkerTracker,
    /// Whether a unit file may still have the lines that stop a process of the previous release.
    has_old_stop_lines: bool,
    /// Whether the drop-in reads or drops the `export` lines of environment files. It changes only
    /// when baton is told to start the service, so that upgrading baton never gives a service
    /// additional variables.
    export_handling: ExportHandling,
}

impl UnitSupervisor {
    /// Returns whether the unit is the admin's own, to which baton only adds a drop-in.
    fn has_drop_in(&self) -> bool {
        self.launcher.kind.start_method() == kind::StartMethod::DropIn
    }

    pub(crate) fn new(launcher: Launcher, dir: PathBuf, data_dir: PathBuf) -> Self {
        let mut poll_interval = interval(POLL_INTERVAL);
        poll_interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let unit = launcher.config.slot_unit(launcher.slot);
        let export_handling = ExportHandling::from_unit_text(
            &std::fs::read_to_string(drop_in::path(&unit)).unwrap_or_default(),
        );
        Self {
            export_handling,
            launcher,
            unit,
            dir,
            data_dir,
            systemd: Systemd::default(),
            poll_interval,
            last_state: None,
            restart_count: None,
            journal_read: None,
            workers: WorkerTracker::default(),
            has_old_stop_lines: true,
        }
    }

    /// Returns the release that baton gave to a process. `None` if it still uses the files or the
    /// container from before an adoption.
    fn mounted_release(&self, process: u32) -> Result<Option<ReleaseId>, String> {
        let to_error = |error| format!("the files of process {process}: {error}");
        match mounts::mounted_release(process, &self.unit.directory).map_err(to_error)? {
            None if self.launcher.kind.release_detection() == ReleaseDetection::MountOrImage => {
                release_of_client(process).map_err(to_error)
            }
            mounted_release => Ok(mounted_release.map(|(release, _)| release)),
        }
    }

    /// Returns the directory at which the running process has its release mounted, if that differs
    /// from the one in `node.toml`.
    fn former_directory(&self) -> Option<PathBuf> {
        let directory = &self.unit.directory;
        let (_, mount_point) = mounts::mounted_release(self.main_pid()?, directory).ok()??;
        // systemd resolves a symlink, such as Capistrano's `current`, and mounts at its target. The
        // default directory is such a symlink.
        let is_default = [directory, &mount_point].iter().all(|it| it.starts_with(&self.data_dir));
        let is_same =
            mount_point == *directory || directory.canonicalize().is_ok_and(|it| it == mount_point);
        (!is_same && !is_default).then_some(mount_point)
    }

    /// Returns the release whose files a process sees. Until the first deployment after an
    /// adoption, these are the service's own files.
    fn release_of(&self, process: u32) -> Result<ReleaseId, String> {
        let adoption = || AdoptionRecord::load(&self.dir).map(|adoption| adoption.release);
        self.mounted_release(process)?.or_else(adoption).ok_or_else(|| {
            let (unit, group) = (&self.unit.name, &self.launcher.group);
            format!("{unit} runs files of no release: {}", suggest(Fix::adopt(unit, group)))
        })
    }

    /// Whether the unit was started and not retired. Otherwise, an inactive unit does not mean that
    /// an admin stopped it.
    fn was_started(&self) -> bool {
        let has_run = self.dir.join(SETTINGS_FILE).exists();
        if !self.has_drop_in() {
            return has_run && unit_file::path(&self.unit).exists();
        }
        // A server that joins an adopted group also has the unit, but no process was ever adopted
        // there.
        has_run
            || (self.launcher.config.second_slot.is_none()
                && AdoptionRecord::load(&self.dir).is_some())
    }

    async fn state_of(&mut self, unit_state: &UnitState) -> Result<ProcessState, String> {
        let name = &self.unit.name.clone();
        if *unit_state == UnitState::Inactive {
            environment::remove_kept_output(name);
        }
        Ok(match unit_state {
            UnitState::Running { process, .. } => ProcessState::Running(self.release_of(*process)?),
            UnitState::Starting => ProcessState::Restarting(format!("{name} is starting")),
            UnitState::Ended { invocation } => ProcessState::Restarting(
                self.failure_report(name, "the service has ended", invocation).await,
            ),
            UnitState::Failed { invocation, result } => ProcessState::GivenUp(
                self.failure_report(name, &format!("{name} has failed ({result})"), invocation)
                    .await,
            ),
            UnitState::Inactive if !self.was_started() || boot::is_held_back(name) => {
                ProcessState::Ended(None)
            }
            UnitState::Inactive => ProcessState::StoppedByAdmin(format!(
                "stopped, and not by baton: systemctl start {name}"
            )),
        })
    }

    /// Polls until the unit is neither starting nor stopping, or until [`SETTLE_TIMEOUT`] has
    /// passed.
    async fn wait_until_settled(&mut self) -> Result<ProcessState, String> {
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        self.relink_to_group().await?;
        loop {
            // Check for a job first: once the job is gone, the state is up to date.
            let has_job =
                self.systemd.has_job(&self.unit.name).await.map_err(|it| it.to_string())?;
            let unit_state =
                self.systemd.state(&self.unit.name).await.map_err(|it| it.to_string())?;
            // At boot, the daemon can start while the unit's start job is still queued.
            if has_job && unit_state == UnitState::Inactive {
                sleep(JOB_POLL_INTERVAL).await;
                continue;
            }
            if !matches!(unit_state, UnitState::Starting | UnitState::Ended { .. }) {
                if let UnitState::Running { process, .. } = unit_state {
                    let mounted_release = self.mounted_release(process)?;
                    if mounted_release.is_none() && self.is_orphaned()? {
                        self.last_state = Some(unit_state);
                        return Ok(ProcessState::Ended(None));
                    }
                    self.pin_release(mounted_release).await?;
                }
                let state = self.state_of(&unit_state).await?;
                self.last_state = Some(unit_state);
                return Ok(state);
            }
            if Instant::now() >= deadline {
                match self.next_release()? {
                    Some(release) => return Ok(ProcessState::Running(release)),
                    None if self.is_orphaned()? => return Ok(ProcessState::Ended(None)),
                    None => {}
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns whether baton wrote the unit before the data directory was wiped. Such a unit runs
    /// deleted files, or fails on every start. Installing the group's release replaces it.
    fn is_orphaned(&self) -> Result<bool, String> {
        let container = self.launcher.config.container.as_ref();
        let may_be_adopted = self.has_drop_in() || container.is_some_and(|it| it.name.is_some());
        Ok(!may_be_adopted && self.next_release()?.is_none())
    }

    /// Waits until a restart has produced a new process, or has failed. Needs no timeout, because
    /// systemd ends every job by itself.
    async fn wait_for_restart(&mut self, state_before: &UnitState) -> UnitState {
        let name = self.unit.name.clone();
        loop {
            sleep(JOB_POLL_INTERVAL).await;
            // Check for a job first: once the job is gone, the state is up to date.
            let Ok(has_job) = self.systemd.has_job(&name).await else { continue };
            let Ok(unit_state) = self.systemd.state(&name).await else { continue };
            let has_new_process =
                matches!(unit_state, UnitState::Running { .. }) && unit_state != *state_before;
            if has_new_process || (!has_job && unit_state != UnitState::Starting) {
                return unit_state;
            }
        }
    }

    /// Returns the release that the unit's next process will run.
    fn next_release(&self) -> Result<Option<ReleaseId>, String> {
        let current = self.launcher.store.current(&self.launcher.link_name());
        let current = current.map_err(|it| it.to_string())?;
        Ok(current.or_else(|| AdoptionRecord::load(&self.dir).map(|adoption| adoption.release)))
    }

    /// Makes the unit's next process see the same files as the current one. An interrupted
    /// deployment may have left the link at another release.
    async fn pin_release(&mut self, mounted_release: Option<ReleaseId>) -> Result<(), String> {
        let (store, link) = (&self.launcher.store, &self.launcher.link_name());
        let current = store.current(link).map_err(|it| it.to_string())?;
        let link_differs = current != mounted_release;
        if link_differs {
            let result = mounted_release.map_or_else(
                || store.remove_current(link),
                |release| store.set_current(link, release),
            );
            result.map_err(|it| it.to_string())?;
        }
        // For a unit that baton writes, new settings take effect only with a restart.
        if self.has_drop_in() || link_differs {
            self.configure_release(mounted_release).await
        } else {
            Ok(())
        }
    }

    /// Makes the unit's next process see the files of `release`, or the service's own files.
    async fn configure_release(&mut self, release: Option<ReleaseId>) -> Result<(), String> {
        let has_changed = match (&self.unit.origin, release) {
            (UnitOrigin::Adopted, _) => {
                if let Some(release) = release {
                    let launcher = self.launcher.clone();
                    // The tree was created at the last start. Only warn, because a running service
                    // must still be found after `persist` changes.
                    if let Err(error) =
                        blocking(move || launcher.link_mountable(&launcher.link_name(), release))
                            .await
                    {
                        tracing::warn!(group = %self.launcher.group, error, "the unit's next start may fail");
                    }
                }
                let link = self.launcher.store.current_link(&self.launcher.link_name());
                let launch = release.and_then(|it| self.launcher.load(it).ok());
                let unit = self.with_group_variables(
                    &self.unit,
                    launch.as_ref(),
                    generated::VARIABLES_FILE,
                )?;
                let writable_mounts =
                    launch.map(|it| self.launcher.writable_mounts(&it)).unwrap_or_default();
                let text =
                    drop_in::render(&unit, release.map(|_| link.as_path()), self.export_handling)
                        + &writable_mounts;
                let write_result = drop_in::write_or_remove(&self.unit, Some(&text));
                let path = drop_in::path(&self.unit);
                let has_drop_in_changed =
                    write_result.map_err(|error| format!("{}: {error}", path.display()))?;
                self.write_together_drop_ins(
                    &unit,
                    release.map(|_| link.as_path()),
                    &writable_mounts,
                )? || has_drop_in_changed
            }
            (UnitOrigin::Generated { .. }, Some(release)) => self.write_unit(release).await?,
            (UnitOrigin::Generated { .. }, None) => self.write_watcher_unit()?,
        };
        // An earlier reload may have failed, or the daemon may have been killed before it.
        let is_stale = self.systemd.needs_reload(&self.unit.name).await.unwrap_or(true);
        if has_changed || is_stale {
            self.systemd.reload().await.map_err(|it| it.to_string())?;
        }
        Ok(())
    }

    /// Makes a release usable for the unit.
    async fn prepare(&mut self, start: &StartParams) -> Result<(), String> {
        let adoption = AdoptionRecord::load(&self.dir);
        if adoption.is_some_and(|adoption| adoption.is_unadopting) {
            let was_removed =
                drop_in::write_or_remove(&self.unit, None).map_err(|it| it.to_string())?;
            return match self.write_together_drop_ins(&self.unit, None, "")? || was_removed {
                true => self.systemd.reload().await.map_err(|it| it.to_string()),
                false => Ok(()),
            };
        }
        self.export_handling = ExportHandling::Stripped;
        let launch = self.launcher.load(start.release)?;
        self.prepare_files(&launch).await?;
        self.prepare_mounts(&launch).await?;
        self.stop_if_container_changes(&self.unit.clone(), launch.container.as_ref()).await?;
        self.configure_release(Some(start.release)).await
    }

    /// Lets an adopted service's directory publish releases, once the service has stopped running
    /// from that directory.
    async fn take_over(&mut self, release: ReleaseId) -> Result<(), String> {
        let adoption = AdoptionRecord::load(&self.dir);
        if !self.has_drop_in() || adoption.is_some_and(|adoption| adoption.is_unadopting) {
            return Ok(());
        }
        let (launcher, adopted_release) =
            (self.launcher.clone(), adoption.map(|adoption| adoption.release));
        blocking(move || launcher.take_over(release, adopted_release)).await
    }
}

impl Supervisor for UnitSupervisor {
    async fn on_files_switched(&mut self, launch: &Launch) -> Result<(), String> {
        self.restart_php(launch).await
    }

    async fn current_state(&mut self) -> ProcessState {
        let mut last_error = None;
        if self.launcher.config.container.is_some()
            && let Err(error) = self.add_rescue_hook().await
        {
            tracing::warn!(group = %self.launcher.group, error, "the container's unit keeps no copy of its databases yet");
        }
        // A trial is an instance on a separate socket, where only probes reach it.
        if self.audience() == Audience::Probes {
            self.empty_slot().await; // the controller would take a trial for an instance that serves
        }
        loop {
            match self.wait_until_settled().await {
                Ok(state) => return state,
                Err(error) if last_error.as_ref() == Some(&error) => {}
                Err(error) => {
                    tracing::error!(group = %self.launcher.group, %error, "what runs is not known");
                    last_error = Some(error);
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn start(&mut self, start: &StartParams, audience: Audience) -> Result<(), String> {
        self.set_audience(audience).await?;
        self.workers.request_restart();
        self.prepare(start).await?;
        failpoint::reach(Failpoint::UnitWritten);
        self.occupy_slot().await.map_err(|it| it.to_string())?;
        let name = self.unit.name.clone();
        let state_before = self.systemd.state(&name).await.map_err(|it| it.to_string())?;
        self.systemd.restart(&name).await.map_err(|it| it.to_string())?;
        let queue_result = self.restart_together().await;
        failpoint::reach(Failpoint::RestartOrdered);
        let mut unit_state = self.wait_for_restart(&state_before).await;
        let mut state = self.state_of(&unit_state).await;
        // A process that just exited has no mounts to read, and its last output says more than that
        // error. So wait for systemd to notice the exit.
        let deadline = Instant::now() + EXIT_DETECTION_TIMEOUT;
        while state.is_err() && Instant::now() < deadline {
            unit_state = self.wait_for_restart(&state_before).await;
            state = self.state_of(&unit_state).await;
        }
        (self.last_state, self.restart_count) = (Some(unit_state), None);
        queue_result?;
        match state? {
            ProcessState::Running(release) if release == start.release => {
                self.wait_for_together_restarts().await?;
                self.take_over(release).await
            }
            ProcessState::Running(_) => {
                Err(format!("{name} does not run the files of the release"))
            }
            ProcessState::GivenUp(reason)
            | ProcessState::StoppedByAdmin(reason)
            | ProcessState::Crashed(reason)
            | ProcessState::Restarting(reason) => Err(reason),
            ProcessState::Ended(reason) => Err(reason.unwrap_or_default()),
        }
    }

    /// Leaves the process running, because a single restart job replaces it. After a separate stop,
    /// units that depend on this one would stay stopped.
    async fn stop(&mut self, _: &ProcessSpec) -> String {
        "replaced".to_owned()
    }

    async fn settings_files(&mut self) -> Option<SettingsFiles> {
        let query = self.systemd.environment_files(&self.unit.name);
        let files = timeout(SETTINGS_QUERY_TIMEOUT, query).await.ok()?.ok()?;
        let settings = &self.unit.environment;
        let variables = files
            .into_iter()
            .filter(|path| self.is_settings_file(path))
            .chain(settings.file.clone());
        let variables = variables.collect_set();
        Some(SettingsFiles {
            variables: variables.into_iter().collect(),
            credentials: settings.credentials.clone(),
            container: self.launcher.config.container.iter().flat_map(|it| it.options()).collect(),
            former_directory: self.former_directory(),
        })
    }

    async fn retire(&mut self, _: &ProcessSpec) {
        self.empty_slot().await;
    }

    async fn reconcile_workers(
        &mut self,
        launch: &Launch,
        is_in_use: bool,
        lease: Option<SingletonLease>,
    ) -> WorkerState {
        if let Err(error) = self.remove_old_stop_lines().await {
            tracing::warn!(group = %self.launcher.group, %error, "a unit keeps the stop settings of the previous release");
        }
        self.reconcile_worker_units(launch, is_in_use, lease)
            .await
            .unwrap_or_else(WorkerState::Failed)
    }

    fn request_worker_restart(&mut self) {
        self.workers.request_restart();
    }

    fn main_pid(&self) -> Option<u32> {
        let Some(UnitState::Running { process, .. }) = self.last_state else { return None };
        Some(process)
    }

    fn process_user(&self) -> Result<Option<user::ProcessUser>, String> {
        let process = self.main_pid().ok_or("its process does not run")?;
        let user = user::ProcessUser::for_process(process);
        user.map(Some).map_err(|error| format!("the user of process {process}: {error}"))
    }

    async fn shut_down(&mut self, _: &ProcessSpec) {}

    async fn next_change(&mut self) -> ProcessState {
        loop {
            self.poll_interval.tick().await;
            let Ok(unit_state) = self.systemd.state(&self.unit.name).await else { continue };
            if self.restart_count.is_none() {
                self.restart_count = self.systemd.restarts(&self.unit.name).await.ok();
            }
            if self.last_state.as_ref() == Some(&unit_state) || unit_state == UnitState::Starting {
                continue;
            }
            if let Some(reason) = self.detect_crash().await {
                return ProcessState::Crashed(reason);
            }
            match self.state_of(&unit_state).await {
                Ok(state) => {
                    self.last_state = Some(unit_state);
                    return state;
                }
                Err(error) => {
                    tracing::warn!(group = %self.launcher.group, error, "what runs is not known")
                }
            }
        }
    }
}
