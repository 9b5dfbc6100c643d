//! Releases of files only. Only their workers run: a start switches the group's directory, and reloads the units that read it.

use std::path::PathBuf;
use std::time::Duration;

use baton_base::id::ReleaseId;
use baton_rollout::agent::service::WorkerState;
use baton_rollout::cluster::singleton_lease::SingletonLease;
use baton_spec::service::ProcessSpec;
use tokio::process::Command;
use tokio::time::{Interval, MissedTickBehavior, interval, timeout};

use super::{ProcessState, Supervisor, blocking};
use crate::command;
use crate::directory::{Limits, Linking, persist};
use crate::kind;
use crate::launch::{Audience, Launch, Launcher};
use crate::leaving::Leaving;
use crate::settings::SettingsFiles;
use crate::shim::message::Start;
use crate::systemd::unit_file;
use baton_files::access::Access;
use baton_host::store::write_atomically;
use baton_host::user::ProcessUser;

/// Name of the file that exists from before a switch until its units are reloaded.
const RELOAD_DUE: &str = "reload-due";

/// Time limit for the reload of a unit. systemd's own default is 90 s.
const RELOADED_WITHIN: Duration = Duration::from_secs(120);

/// Interval at which the link is looked at.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Attempts to find a database closed, and the pause between them.
const SEPARATION_TRIES: u32 = 50;
const SEPARATION_PAUSE: Duration = Duration::from_millis(20);

/// Supervisor of a group that takes releases of files, and passes all others on. A rollback may lead from one kind to the other.
pub(crate) struct FilesSupervisor<S> {
    processes: S,
    launcher: Launcher,
    /// Directory for the state of the group's service on this node.
    dir: PathBuf,
    /// Files in service.
    shown: Option<Shown>,
    looks: Interval,
    /// Owner and mode of the directory at the last look.
    limits: Option<Limits>,
}

struct Shown {
    release: ReleaseId,
    /// User for probes by a command; `None` for the daemon's own.
    user: Result<Option<ProcessUser>, String>,
}

impl<S: Supervisor> FilesSupervisor<S> {
    pub(crate) fn new(processes: S, launcher: Launcher, dir: PathBuf) -> Self {
        let mut looks = interval(LOOK_EVERY);
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self { processes, launcher, dir, shown: None, looks, limits: None }
    }

    /// Returns the release to which the directory is a link, unless that is the link of another group.
    fn linked(&self) -> Option<ReleaseId> {
        let directory = self.launcher.directory();
        // `baton unadopt` puts plain files in the place of the link.
        if Leaving::has_begun(&self.dir) {
            let release = self.launcher.store.current(&self.launcher.link()).ok()??;
            return (!self.launcher.load(release).ok()?.kind.has_process()).then_some(release);
        }
        let is_ours = directory.is_link() && self.launcher.has_run(&self.launcher.group);
        directory.shown().filter(|it| is_ours && directory.shows(*it))
    }

    /// Passes a new owner or mode of the directory on to its data.
    async fn follow_limits(&mut self) {
        let (directory, group) = (self.launcher.directory(), &self.launcher.group);
        let limits = directory.limits();
        if limits == self.limits || !directory.is_link() {
            return;
        }
        if let Err(error) =
            blocking(move || directory.follow_limits().map_err(directory.failed())).await
        {
            tracing::warn!(%group, error, "the owner and mode of the directory do not hold for its data");
        }
        self.limits = limits;
    }

    fn note_shown(&mut self, release: ReleaseId) {
        let named = |user: String| ProcessUser::named(&user).map_err(|it| format!("{user}: {it}"));
        self.shown = Some(Shown { release, user: self.launcher.user().map(named).transpose() });
    }

    async fn switch(&mut self, launch: Launch) -> Result<(), String> {
        let (launcher, release) = (self.launcher.clone(), launch.release);
        if Leaving::has_begun(&self.dir) {
            return Err(format!(
                "its directory is being given back. To end that: baton unadopt -g {}",
                launcher.group
            ));
        }
        let launch = blocking(move || {
            launcher.provide(&launch)?;
            let (directory, kept) = (launcher.directory(), &launcher.config.unit.persist);
            kept.iter().try_for_each(|kept| persist::check(&directory, kept).map(drop))?;
            Ok(launch)
        })
        .await?;
        if self.linked().is_none() {
            self.end_process().await?;
        }
        Access::Private
            .directory(&self.dir)
            .map_err(|it| format!("{}: {it}", self.dir.display()))?;
        self.launcher.prepare_site(&self.dir, &launch, self.linked()).await?;
        let due = self.dir.join(RELOAD_DUE);
        write_atomically(&due, b"").map_err(|it| it.to_string())?;
        let (launcher, directory) = (self.launcher.clone(), self.launcher.directory_for(&launch));
        let (tree, serves_former) =
            (launch.tree.clone(), launcher.may_serve_former(&launch, self.linked()));
        blocking(move || {
            if !serves_former {
                directory.forget_former().map_err(directory.failed())?;
            } else if let Err(error) = directory.keep_former() {
                tracing::warn!(group = %launcher.group, %error, "pages that are loading during the switch will lack their files");
            }
            let shown = directory.show(release, &tree, Linking::Whole);
            directory.forget_former_later();
            shown.map_err(directory.failed())?;
            // PHP opens a database for each request, so a busy site has it open at times.
            for _ in 0..SEPARATION_TRIES {
                if launcher.separate_databases()?.is_empty() {
                    return Ok(());
                }
                std::thread::sleep(SEPARATION_PAUSE);
            }
            launcher.separate_databases().map(|in_use| directory.tell_in_use(&in_use))
        })
        .await?;
        self.launcher.directory_for(&launch).delete_old_later(&launch.tree);
        self.note_shown(release);
        self.processes.follow_files(&launch).await?;
        for unit in &self.launcher.config.reload {
            reload(unit).await?;
        }
        std::fs::remove_file(&due).map_err(|error| format!("{}: {error}", due.display()))
    }

    /// Ends the process of an earlier release for good.
    async fn end_process(&mut self) -> Result<(), String> {
        self.processes.retire(&ProcessSpec::for_custom_unit()).await;
        let unit = &self.launcher.config.unit;
        match self.launcher.kind.start() {
            kind::Start::WrittenUnit => {
                unit_file::remove(unit).map_err(|it| format!("{}: {it}", unit.name))
            }
            kind::Start::Shim | kind::Start::DropIn => Ok(()),
        }
    }
}

/// Reloads a unit, and waits for the end of that. systemd refuses a unit that cannot reload, or does not run.
pub async fn reload(unit: &str) -> Result<(), String> {
    let mut systemctl = Command::new("systemctl");
    systemctl.args(["reload", "--", unit]);
    let why = match timeout(RELOADED_WITHIN, command::run(systemctl)).await {
        Ok(Ok(ended)) if ended.status.success() => return Ok(()),
        Ok(Ok(ended)) => ended.to_string(),
        Ok(Err(error)) => format!("systemctl: {error}"),
        Err(_) => format!("no end within {RELOADED_WITHIN:?}"),
    };
    Err(format!("{unit}, which `reload` in node.toml names, was not reloaded: {why}"))
}

impl<S: Supervisor> Supervisor for FilesSupervisor<S> {
    async fn find(&mut self) -> ProcessState {
        let process = self.processes.find().await;
        match self.linked() {
            None => process,
            // Caches may still hold the previous release, so the start must be repeated.
            Some(_) if self.dir.join(RELOAD_DUE).exists() => ProcessState::Ended(None),
            Some(release) => {
                self.note_shown(release);
                self.launcher.directory().forget_former_later();
                // An interrupted deployment may have moved the link, from which `baton run` takes its release.
                if let Err(error) = self.launcher.store.set_current(&self.launcher.link(), release)
                {
                    tracing::warn!(group = %self.launcher.group, %error, "the release in service is not staged");
                }
                ProcessState::Running(release)
            }
        }
    }

    async fn start(&mut self, start: &Start, audience: Audience) -> Result<(), String> {
        let launch = self.launcher.load(start.release)?;
        if !launch.kind.has_process() {
            self.processes.renew_workers();
            return self.switch(launch).await;
        }
        let directory = self.launcher.directory();
        directory.give_back().map_err(directory.failed())?;
        self.shown = None;
        self.processes.start(start, audience).await
    }

    /// Leaves files in their place, because the next ones replace them in one step.
    async fn stop(&mut self, run: &ProcessSpec) -> String {
        match self.shown {
            Some(_) => "replaced".to_owned(),
            None => self.processes.stop(run).await,
        }
    }

    async fn retire(&mut self, run: &ProcessSpec) {
        self.processes.retire(run).await;
    }

    async fn tend_workers(
        &mut self,
        launch: &Launch,
        is_in_use: bool,
        seat: Option<SingletonLease>,
    ) -> WorkerState {
        // `baton unadopt` stops them for good.
        if self.shown.is_some() && Leaving::has_begun(&self.dir) {
            return WorkerState::Running;
        }
        self.processes.tend_workers(launch, is_in_use, seat).await
    }

    fn renew_workers(&mut self) {
        self.processes.renew_workers();
    }

    fn process(&self) -> Option<u32> {
        self.processes.process()
    }

    async fn settings_files(&mut self) -> Option<SettingsFiles> {
        match self.shown {
            Some(_) => Some(SettingsFiles::default()),
            None => self.processes.settings_files().await,
        }
    }

    fn process_user(&self) -> Result<Option<ProcessUser>, String> {
        self.shown.as_ref().map_or_else(|| self.processes.process_user(), |it| it.user.clone())
    }

    async fn shut_down(&mut self, run: &ProcessSpec) {
        self.processes.shut_down(run).await;
    }

    async fn change(&mut self) -> ProcessState {
        let Some(Shown { release, .. }) = self.shown else { return self.processes.change().await };
        while self.linked() == Some(release) {
            self.follow_limits().await;
            self.looks.tick().await;
        }
        self.shown = None;
        let directory = self.launcher.config.unit.directory.display();
        ProcessState::Ended(Some(format!("{directory} no longer leads to the release")))
    }
}
