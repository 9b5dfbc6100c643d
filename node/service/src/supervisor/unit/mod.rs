//! Supervision by systemd. The processes of the unit see the files of the group's release, whoever starts them.
//!
//! An adopted unit keeps its own user, limits, environment and log. baton writes the units of all other services. Tasks of
//! releases run in units of their own (`task`). `slots` has what two instances side by side need. `generated` writes units, and
//! `workers` replaces the further processes of a release. `together` restarts further adopted units with the service.
//! `release_files` prepares what a unit mounts. `last_lines` quotes a unit that has failed. `php` runs the PHP-FPM of a site.

mod generated;
mod last_lines;
mod php;
mod release_files;
mod slots;
mod task;
mod together;
pub(crate) mod workers;

use std::path::PathBuf;
use std::time::Duration;

use baton_base::collect::CollectTree as _;
use baton_base::failpoint::{self, Failpoint};
use baton_base::id::ReleaseId;
use baton_rollout::agent::service::WorkerState;
use baton_rollout::cluster::singleton_lease::SingletonLease;
use baton_spec::service::ProcessSpec;
use tokio::task::JoinHandle;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep, timeout};

use super::{ProcessState, Supervisor, blocking};
use crate::adopted::OwnFiles;
use crate::boot;
use crate::container::release_of_client;
use crate::kind::{self, Sight};
use crate::launch::{Audience, Launch, Launcher};
use crate::settings::{SETTINGS_FILE, SettingsFiles};
use crate::shim::message::Start;
use crate::systemd::environment::Exports;
use crate::systemd::{JOB_LOOK_EVERY, Systemd, UnitState, drop_in, environment, mounts, unit_file};
use baton_host::config::{UnitConfig, UnitOrigin};
use baton_host::user;
use workers::Workers;

/// Interval at which the unit's state is read. A crash is also noticed by the next probe.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Time for a unit to start or stop when the daemon starts. A service that crashes again and again never does; it then
/// counts as running and not ready, so that a rollout can mend it.
const SETTLES_WITHIN: Duration = Duration::from_secs(10);

/// Time in which systemd notices the end of a process.
const END_NOTICED_WITHIN: Duration = Duration::from_secs(1);

/// Time limit for a comparison of settings, which holds up the supervision of the service.
const SETTINGS_WITHIN: Duration = Duration::from_secs(1);

/// Service that systemd runs.
pub struct UnitSupervisor {
    launcher: Launcher,
    unit: UnitConfig,
    /// Directory for the state of the group's service on this node.
    dir: PathBuf,
    data_dir: PathBuf,
    systemd: Systemd,
    looks: Interval,
    /// State that was reported last.
    seen: Option<UnitState>,
    /// Number of automatic restarts that systemd had counted at the last look.
    restarts: Option<u32>,
    /// Last lines that are being read, with the id of their start.
    reading: Option<(String, JoinHandle<Vec<String>>)>,
    workers: Workers,
    /// Whether a unit file may still have the lines that stop a process of the previous release.
    has_old_stop: bool,
    /// Choice for a drop-in. It changes only with an ordered start, so that an upgrade of baton gives no service further variables.
    exports: Exports,
}

impl UnitSupervisor {
    /// Returns whether the unit is a person's own, to which baton only adds a drop-in.
    fn has_drop_in(&self) -> bool {
        self.launcher.kind.start() == kind::Start::DropIn
    }

    pub(crate) fn new(launcher: Launcher, dir: PathBuf, data_dir: PathBuf) -> Self {
        let mut looks = interval(LOOK_EVERY);
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let unit = launcher.config.unit_of(launcher.slot);
        let exports =
            Exports::in_unit(&std::fs::read_to_string(drop_in::path(&unit)).unwrap_or_default());
        Self {
            exports,
            launcher,
            unit,
            dir,
            data_dir,
            systemd: Systemd::default(),
            looks,
            seen: None,
            restarts: None,
            reading: None,
            workers: Workers::default(),
            has_old_stop: true,
        }
    }

    /// Returns the release that baton has given to a process; `None` if it has the files or the container from before an adoption.
    fn mounted(&self, process: u32) -> Result<Option<ReleaseId>, String> {
        let failed = |error| format!("the files of process {process}: {error}");
        match mounts::release_of(process, &self.unit.directory).map_err(failed)? {
            None if self.launcher.kind.sight() == Sight::MountOrImage => {
                release_of_client(process).map_err(failed)
            }
            mounted => Ok(mounted.map(|(release, _)| release)),
        }
    }

    /// Returns the directory at which the process that runs has its release, if `node.toml` names another one now.
    fn former_directory(&self) -> Option<PathBuf> {
        let directory = &self.unit.directory;
        let (_, place) = mounts::release_of(self.process()?, directory).ok()??;
        // systemd mounts at the place to which a link leads, such as Capistrano's `current`. The default directory is such a link.
        let is_default = [directory, &place].iter().all(|it| it.starts_with(&self.data_dir));
        let is_same = place == *directory || directory.canonicalize().is_ok_and(|it| it == place);
        (!is_same && !is_default).then_some(place)
    }

    /// Returns the release whose files a process sees. Until the first deployment after an adoption, these are the
    /// service's own files.
    fn release_of(&self, process: u32) -> Result<ReleaseId, String> {
        let own = || OwnFiles::load(&self.dir).map(|own| own.release);
        self.mounted(process)?.or_else(own).ok_or_else(|| {
            let (unit, group) = (&self.unit.name, &self.launcher.group);
            format!("{unit} runs files of no release: baton adopt {unit} -g {group}")
        })
    }

    /// Whether the unit was started, and has not retired. If not, nobody can have stopped it.
    fn was_started(&self) -> bool {
        let has_run = self.dir.join(SETTINGS_FILE).exists();
        if !self.has_drop_in() {
            return has_run && unit_file::path(&self.unit).exists();
        }
        // A server that joins an adopted group has the unit, too, but no process of it was ever adopted there.
        has_run || (self.launcher.config.second.is_none() && OwnFiles::load(&self.dir).is_some())
    }

    async fn state_of(&mut self, unit: &UnitState) -> Result<ProcessState, String> {
        let name = &self.unit.name.clone();
        if *unit == UnitState::Inactive {
            environment::forget(name);
        }
        Ok(match unit {
            UnitState::Running { process, .. } => ProcessState::Running(self.release_of(*process)?),
            UnitState::Starting => ProcessState::Restarting(format!("{name} is starting")),
            UnitState::Ended { invocation } => {
                ProcessState::Restarting(self.said(name, "the service has ended", invocation).await)
            }
            UnitState::Failed { invocation, result } => ProcessState::GivenUp(
                self.said(name, &format!("{name} has failed ({result})"), invocation).await,
            ),
            UnitState::Inactive if !self.was_started() || boot::is_held_back(name) => {
                ProcessState::Ended(None)
            }
            UnitState::Inactive => ProcessState::SwitchedOff(format!(
                "stopped, and not by baton: systemctl start {name}"
            )),
        })
    }

    /// Reads the state until the unit neither starts nor stops, or until that takes too long.
    async fn settled(&mut self) -> Result<ProcessState, String> {
        let until = Instant::now() + SETTLES_WITHIN;
        self.leave_slot_link().await?;
        loop {
            // The order matters: a job that is over has set the state.
            let has_job =
                self.systemd.has_job(&self.unit.name).await.map_err(|it| it.to_string())?;
            let unit = self.systemd.state(&self.unit.name).await.map_err(|it| it.to_string())?;
            // At boot, the daemon runs before the unit's turn has come.
            if has_job && unit == UnitState::Inactive {
                sleep(JOB_LOOK_EVERY).await;
                continue;
            }
            if !matches!(unit, UnitState::Starting | UnitState::Ended { .. }) {
                if let UnitState::Running { process, .. } = unit {
                    let mounted = self.mounted(process)?;
                    if mounted.is_none() && self.is_left_over()? {
                        self.seen = Some(unit);
                        return Ok(ProcessState::Ended(None));
                    }
                    self.keep(mounted).await?;
                }
                let state = self.state_of(&unit).await?;
                self.seen = Some(unit);
                return Ok(state);
            }
            if Instant::now() >= until {
                match self.next_release()? {
                    Some(next) => return Ok(ProcessState::Running(next)),
                    None if self.is_left_over()? => return Ok(ProcessState::Ended(None)),
                    None => {}
                }
            }
            sleep(LOOK_EVERY).await;
        }
    }

    /// Returns whether baton has written the unit before the data directory was emptied. Such a unit runs deleted files, or fails
    /// at each start. The installation of the group's release replaces it.
    fn is_left_over(&self) -> Result<bool, String> {
        let container = self.launcher.config.container.as_ref();
        let may_be_adopted = self.has_drop_in() || container.is_some_and(|it| it.name.is_some());
        Ok(!may_be_adopted && self.next_release()?.is_none())
    }

    /// Waits until a restart has led to a new process, or to none. systemd ends every job by itself.
    async fn restarted(&mut self, before: &UnitState) -> UnitState {
        let name = self.unit.name.clone();
        loop {
            sleep(JOB_LOOK_EVERY).await;
            // The order matters: a job that is over has set the state.
            let Ok(has_job) = self.systemd.has_job(&name).await else { continue };
            let Ok(unit) = self.systemd.state(&name).await else { continue };
            let runs = matches!(unit, UnitState::Running { .. }) && unit != *before;
            if runs || (!has_job && unit != UnitState::Starting) {
                return unit;
            }
        }
    }

    /// Returns the release that the unit's next process will run.
    fn next_release(&self) -> Result<Option<ReleaseId>, String> {
        let current = self.launcher.store.current(&self.launcher.link());
        let current = current.map_err(|it| it.to_string())?;
        Ok(current.or_else(|| OwnFiles::load(&self.dir).map(|own| own.release)))
    }

    /// Makes the unit's next process see the files that the present one sees. An interrupted deployment may have left
    /// another release.
    async fn keep(&mut self, mounted: Option<ReleaseId>) -> Result<(), String> {
        let (store, link) = (&self.launcher.store, &self.launcher.link());
        let current = store.current(link).map_err(|it| it.to_string())?;
        let is_other = current != mounted;
        if is_other {
            let moved = mounted.map_or_else(
                || store.remove_current(link),
                |release| store.set_current(link, release),
            );
            moved.map_err(|it| it.to_string())?;
        }
        // A unit that baton writes has the present settings only once a restart applies them.
        if self.has_drop_in() || is_other { self.show(mounted).await } else { Ok(()) }
    }

    /// Makes the unit's next process see the files of `release`, or the service's own files.
    async fn show(&mut self, release: Option<ReleaseId>) -> Result<(), String> {
        let changed = match (&self.unit.origin, release) {
            (UnitOrigin::Adopted, _) => {
                if let Some(release) = release {
                    let launcher = self.launcher.clone();
                    // The start has made the tree before. After a change of `persist`, a running service must still be found.
                    if let Err(error) =
                        blocking(move || launcher.link_mountable(&launcher.link(), release)).await
                    {
                        tracing::warn!(group = %self.launcher.group, error, "the unit's next start may fail");
                    }
                }
                let link = self.launcher.store.current_link(&self.launcher.link());
                let launch = release.and_then(|it| self.launcher.load(it).ok());
                let unit =
                    self.with_group_variables(&self.unit, launch.as_ref(), generated::VARIABLES)?;
                let writable =
                    launch.map(|it| self.launcher.writable_mounts(&it)).unwrap_or_default();
                let text =
                    drop_in::text(&unit, release.map(|_| link.as_path()), self.exports) + &writable;
                let changed = drop_in::put(&self.unit, Some(&text));
                let path = drop_in::path(&self.unit);
                let changed = changed.map_err(|error| format!("{}: {error}", path.display()))?;
                self.write_together(&unit, release.map(|_| link.as_path()), &writable)? || changed
            }
            (UnitOrigin::Generated { .. }, Some(release)) => self.write_unit(release).await?,
            (UnitOrigin::Generated { .. }, None) => self.watch_container()?,
        };
        // An earlier reload may have failed, or its daemon may have been killed before it.
        let is_stale = self.systemd.needs_reload(&self.unit.name).await.unwrap_or(true);
        if changed || is_stale {
            self.systemd.reload().await.map_err(|it| it.to_string())?;
        }
        Ok(())
    }

    /// Makes a release usable for the unit.
    async fn prepare(&mut self, start: &Start) -> Result<(), String> {
        let own = OwnFiles::load(&self.dir);
        if own.is_some_and(|own| own.leaves) {
            let removed = drop_in::put(&self.unit, None).map_err(|it| it.to_string())?;
            return match self.write_together(&self.unit, None, "")? || removed {
                true => self.systemd.reload().await.map_err(|it| it.to_string()),
                false => Ok(()),
            };
        }
        self.exports = Exports::Read;
        let launch = self.launcher.load(start.release)?;
        self.prepare_files(&launch).await?;
        self.prepare_mounts(&launch).await?;
        self.stop_other_container(&self.unit.clone(), launch.container.as_ref()).await?;
        self.show(Some(start.release)).await
    }

    /// Lets the directory of an adopted service show its releases, now that the service no longer runs from that directory.
    async fn take_over(&mut self, release: ReleaseId) -> Result<(), String> {
        let own = OwnFiles::load(&self.dir);
        if !self.has_drop_in() || own.is_some_and(|own| own.leaves) {
            return Ok(());
        }
        let (launcher, own) = (self.launcher.clone(), own.map(|own| own.release));
        blocking(move || launcher.take_over(release, own)).await
    }
}

impl Supervisor for UnitSupervisor {
    async fn follow_files(&mut self, launch: &Launch) -> Result<(), String> {
        self.restart_php(launch).await
    }

    async fn find(&mut self) -> ProcessState {
        let mut told = None;
        if self.launcher.config.container.is_some()
            && let Err(error) = self.add_rescue().await
        {
            tracing::warn!(group = %self.launcher.group, error, "the container's unit keeps no copy of its databases yet");
        }
        if self.audience() == Audience::Probes {
            self.empty_slot().await; // the controller would take a trial for an instance that serves
        }
        loop {
            match self.settled().await {
                Ok(state) => return state,
                Err(error) if told.as_ref() == Some(&error) => {}
                Err(error) => {
                    tracing::error!(group = %self.launcher.group, %error, "what runs is not known");
                    told = Some(error);
                }
            }
            sleep(LOOK_EVERY).await;
        }
    }

    async fn start(&mut self, start: &Start, audience: Audience) -> Result<(), String> {
        self.set_audience(audience).await?;
        self.workers.renew();
        self.prepare(start).await?;
        failpoint::reach(Failpoint::UnitWritten);
        self.occupy_slot().await.map_err(|it| it.to_string())?;
        let name = self.unit.name.clone();
        let before = self.systemd.state(&name).await.map_err(|it| it.to_string())?;
        self.systemd.restart(&name).await.map_err(|it| it.to_string())?;
        let ordered = self.restart_together().await;
        failpoint::reach(Failpoint::RestartOrdered);
        let mut unit = self.restarted(&before).await;
        let mut state = self.state_of(&unit).await;
        // A process that has just ended has no files, and its last lines say more than that error.
        let until = Instant::now() + END_NOTICED_WITHIN;
        while state.is_err() && Instant::now() < until {
            unit = self.restarted(&before).await;
            state = self.state_of(&unit).await;
        }
        (self.seen, self.restarts) = (Some(unit), None);
        ordered?;
        match state? {
            ProcessState::Running(release) if release == start.release => {
                self.restarted_together().await?;
                self.take_over(release).await
            }
            ProcessState::Running(_) => {
                Err(format!("{name} does not run the files of the release"))
            }
            ProcessState::GivenUp(reason)
            | ProcessState::SwitchedOff(reason)
            | ProcessState::Crashed(reason)
            | ProcessState::Restarting(reason) => Err(reason),
            ProcessState::Ended(reason) => Err(reason.unwrap_or_default()),
        }
    }

    /// Leaves the process running, because one restart job replaces it. Units that depend on this one would stay stopped
    /// after a stop.
    async fn stop(&mut self, _: &ProcessSpec) -> String {
        "replaced".to_owned()
    }

    async fn settings_files(&mut self) -> Option<SettingsFiles> {
        let asked = self.systemd.environment_files(&self.unit.name);
        let files = timeout(SETTINGS_WITHIN, asked).await.ok()?.ok()?;
        let settings = &self.unit.environment;
        let variables =
            files.into_iter().filter(|path| self.is_source(path)).chain(settings.file.clone());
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

    async fn tend_workers(
        &mut self,
        launch: &Launch,
        is_in_use: bool,
        seat: Option<SingletonLease>,
    ) -> WorkerState {
        if let Err(error) = self.drop_old_stops().await {
            tracing::warn!(group = %self.launcher.group, %error, "a unit keeps the stop settings of the previous release");
        }
        self.follow_with_workers(launch, is_in_use, seat).await.unwrap_or_else(WorkerState::Failed)
    }

    fn renew_workers(&mut self) {
        self.workers.renew();
    }

    fn process(&self) -> Option<u32> {
        let Some(UnitState::Running { process, .. }) = self.seen else { return None };
        Some(process)
    }

    fn process_user(&self) -> Result<Option<user::ProcessUser>, String> {
        let process = self.process().ok_or("its process does not run")?;
        let user = user::ProcessUser::of(process);
        user.map(Some).map_err(|error| format!("the user of process {process}: {error}"))
    }

    async fn shut_down(&mut self, _: &ProcessSpec) {}

    async fn change(&mut self) -> ProcessState {
        loop {
            self.looks.tick().await;
            let Ok(unit) = self.systemd.state(&self.unit.name).await else { continue };
            if self.restarts.is_none() {
                self.restarts = self.systemd.restarts(&self.unit.name).await.ok();
            }
            if self.seen.as_ref() == Some(&unit) || unit == UnitState::Starting {
                continue;
            }
            if let Some(reason) = self.crash().await {
                return ProcessState::Crashed(reason);
            }
            match self.state_of(&unit).await {
                Ok(state) => {
                    self.seen = Some(unit);
                    return state;
                }
                Err(error) => {
                    tracing::warn!(group = %self.launcher.group, error, "what runs is not known")
                }
            }
        }
    }
}
