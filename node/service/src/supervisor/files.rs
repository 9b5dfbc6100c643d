//! Supervises files-only releases, such as static or PHP sites. They have no service process, only
//! workers. Starting one switches the group's directory, reloads the units that read it, and runs the
//! admin's activation command.

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use baton_agent::service::WorkerState;
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_base::id::ReleaseId;
use baton_rollout::worker::state::SingletonLease;
use baton_spec::service::ProcessSpec;
use tokio::process::Command;
use tokio::time::{Interval, MissedTickBehavior, interval, timeout};

use super::{ProcessState, Supervisor, blocking};
use crate::directory::{DirPermissions, LinkMode, persist};
use crate::hooks::Hooks;
use crate::launch::{Audience, Launch, Launcher};
use crate::settings_hashes::SettingsFiles;
use crate::shim::message::StartParams;
use crate::systemd::unit_file;
use crate::unadopt_marker::UnadoptMarker;
use crate::{command, kind};
use baton_files::access::FileAccess;
use baton_host::store::write_atomically;
use baton_host::user::ProcessUser;

/// Marker file that exists from just before a switch until the release is activated.
const RELOAD_PENDING_MARKER: &str = "reload-due";

/// systemd's own default is 90 s.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(120);

/// How often the directory's link is checked.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A database can move to its own directory only while it is closed. These set how often to try,
/// and the delay in between.
const DATABASE_MOVE_TRIES: u32 = 50;
const DATABASE_MOVE_DELAY: Duration = Duration::from_millis(20);

/// Handles a group's files-only releases, and delegates all others to the wrapped supervisor. A
/// rollback can go from one kind to the other.
pub(crate) struct FilesSupervisor<S> {
    inner: S,
    launcher: Launcher,
    hooks: Hooks,
    /// Directory for the state of the group's service on this node.
    dir: PathBuf,
    /// The files-only release in service, if any.
    published: Option<PublishedRelease>,
    poll_interval: Interval,
    /// The directory's owner and mode at the last poll.
    permissions: Option<DirPermissions>,
    /// When an entry of the directory last came or went, as of the last poll.
    modified_at: Option<SystemTime>,
}

struct PublishedRelease {
    release: ReleaseId,
    /// User that command probes run as. `None` means the daemon's user.
    user: Result<Option<ProcessUser>, String>,
}

impl<S: Supervisor> FilesSupervisor<S> {
    pub(crate) fn new(inner: S, launcher: Launcher, hooks: Hooks, dir: PathBuf) -> Self {
        let mut poll_interval = interval(POLL_INTERVAL);
        poll_interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            inner,
            launcher,
            hooks,
            dir,
            published: None,
            poll_interval,
            permissions: None,
            modified_at: None,
        }
    }

    /// Returns the release that the directory links to, unless the link belongs to another group.
    fn linked_release(&self) -> Option<ReleaseId> {
        let directory = self.launcher.directory();
        // `baton unadopt` replaces the link with plain files.
        if UnadoptMarker::exists(&self.dir) {
            let release = self.launcher.store.current(&self.launcher.link_name()).ok()??;
            return (!self.launcher.load(release).ok()?.kind.has_process()).then_some(release);
        }
        let is_linked_by_group =
            directory.shows_files() && self.launcher.has_run(&self.launcher.group);
        directory
            .current_release()
            .filter(|release| is_linked_by_group && directory.is_serving(*release))
    }

    /// Applies a changed owner or mode of the directory to its persistent files.
    async fn propagate_permissions(&mut self) {
        let (directory, group) = (self.launcher.directory(), &self.launcher.group);
        let permissions = directory.permissions();
        if permissions == self.permissions || !directory.is_link() {
            return;
        }
        if let Err(error) =
            blocking(move || directory.propagate_permissions().map_err(directory.error_context()))
                .await
        {
            tracing::warn!(%group, error, "the owner and mode of the directory do not hold for its data");
        }
        self.permissions = permissions;
    }

    async fn restore_deleted_links(&mut self) {
        let directory = self.launcher.directory();
        let modified_at =
            self.launcher.config.unit.directory.metadata().and_then(|it| it.modified()).ok();
        if modified_at == self.modified_at
            || !directory.is_stable()
            || UnadoptMarker::exists(&self.dir)
        {
            return;
        }
        if let Err(error) =
            blocking(move || directory.restore_deleted_links().map_err(directory.error_context()))
                .await
        {
            tracing::warn!(group = %self.launcher.group, error, "the directory lacks files of its release");
        }
        self.modified_at = modified_at;
    }

    fn set_published(&mut self, release: ReleaseId) {
        let look_up_user =
            |user: String| ProcessUser::from_name(&user).map_err(|it| format!("{user}: {it}"));
        self.published = Some(PublishedRelease {
            release,
            user: self.launcher.user().map(look_up_user).transpose(),
        });
    }

    async fn switch(&mut self, launch: Launch) -> Result<(), String> {
        let (launcher, release) = (self.launcher.clone(), launch.release);
        if UnadoptMarker::exists(&self.dir) {
            return Err(format!(
                "its directory is being given back. To end that: {}",
                suggest(Fix::unadopt(&launcher.group))
            ));
        }
        let launch = blocking(move || {
            launcher.provision(&launch)?;
            let (directory, persist_paths) = (launcher.directory(), &launcher.config.unit.persist);
            persist_paths.iter().try_for_each(|persisted_path| {
                persist::check(&directory, persisted_path).map(drop)
            })?;
            Ok(launch)
        })
        .await?;
        let (previous, link_mode) = (self.linked_release(), self.launcher.link_mode(&launch));
        if previous.is_none() {
            self.retire_process().await?;
        }
        FileAccess::Private
            .ensure_directory(&self.dir)
            .map_err(|it| format!("{}: {it}", self.dir.display()))?;
        self.launcher.prepare_site(&self.dir, &launch, self.linked_release()).await?;
        let marker = self.dir.join(RELOAD_PENDING_MARKER);
        write_atomically(&marker, b"").map_err(|it| it.to_string())?;
        let (launcher, directory) = (self.launcher.clone(), self.launcher.directory_for(&launch));
        let (tree, serves_previous) =
            (launch.tree.clone(), launcher.may_serve_previous(&launch, self.linked_release()));
        blocking(move || {
            if !serves_previous {
                directory.unlink_previous_view().map_err(directory.error_context())?;
            } else if let Err(error) = directory.link_previous_view() {
                tracing::warn!(group = %launcher.group, %error, "pages that are loading during the switch will lack their files");
            }
            let result = directory.publish(release, &tree, link_mode);
            if serves_previous {
                directory.unlink_previous_view_later();
            }
            result.map_err(directory.error_context())?;
            // PHP opens the database on each request, so on a busy site it may take several tries
            // to find it closed.
            for _ in 0..DATABASE_MOVE_TRIES {
                if launcher.separate_databases()?.is_empty() {
                    return Ok(());
                }
                std::thread::sleep(DATABASE_MOVE_DELAY);
            }
            launcher.separate_databases().map(|in_use| directory.report_in_use(&in_use))
        })
        .await?;
        let result = self.activate(&launch, previous).await;
        // Not earlier, because the consumer reads the previous files until it has been activated.
        self.launcher.directory_for(&launch).delete_old_views_later(&launch.tree);
        result?;
        std::fs::remove_file(&marker).map_err(|error| format!("{}: {error}", marker.display()))
    }

    /// Makes the programs that read the directory use the release that it now shows.
    async fn activate(
        &mut self,
        launch: &Launch,
        previous: Option<ReleaseId>,
    ) -> Result<(), String> {
        let release = launch.release;
        self.set_published(release);
        self.inner.on_files_switched(launch).await?;
        // PHP may have another user now.
        self.set_published(release);
        for unit in &self.launcher.config.reload {
            reload(unit).await?;
        }
        let size_bytes =
            self.launcher.store.manifest(release).map_err(|it| it.to_string())?.size_bytes();
        self.hooks.activate(launch, size_bytes).await?;
        let (directory, Some(previous)) = (self.launcher.directory(), previous) else {
            return Ok(());
        };
        blocking(move || directory.check_left_behind(previous).map_err(|it| it.to_string())).await
    }

    /// Permanently stops the process of an earlier release.
    async fn retire_process(&mut self) -> Result<(), String> {
        self.inner.retire(&ProcessSpec::for_custom_unit()).await;
        let unit = &self.launcher.config.unit;
        match self.launcher.kind.start_method() {
            kind::StartMethod::GeneratedUnit => {
                unit_file::remove(unit).map_err(|it| format!("{}: {it}", unit.name))
            }
            kind::StartMethod::Shim | kind::StartMethod::DropIn => Ok(()),
        }
    }
}

/// Reloads a unit, and waits until that finishes. Fails for a unit that does not support reloading,
/// or is not running.
pub async fn reload(unit: &str) -> Result<(), String> {
    let mut systemctl = Command::new("systemctl");
    systemctl.args(["reload", "--", unit]);
    let reason = match timeout(RELOAD_TIMEOUT, command::run(systemctl)).await {
        Ok(Ok(output)) if output.status.success() => return Ok(()),
        Ok(Ok(output)) => output.to_string(),
        Ok(Err(error)) => format!("systemctl: {error}"),
        Err(_) => format!("no end within {RELOAD_TIMEOUT:?}"),
    };
    Err(format!("{unit}, which `reload` in node.toml names, was not reloaded: {reason}"))
}

impl<S: Supervisor> Supervisor for FilesSupervisor<S> {
    async fn current_state(&mut self) -> ProcessState {
        let process_state = self.inner.current_state().await;
        match self.linked_release() {
            None => process_state,
            // Caches may still hold the previous release, so the start must be repeated.
            Some(_) if self.dir.join(RELOAD_PENDING_MARKER).exists() => ProcessState::Ended(None),
            Some(release) => {
                self.set_published(release);
                self.launcher.directory().unlink_previous_view_later();
                if let Ok(tree) = self.launcher.store.tree(release) {
                    self.launcher.directory().delete_old_views_later(&tree);
                }
                // An interrupted deployment may have moved the link, from which `baton run` takes
                // its release.
                if let Err(error) =
                    self.launcher.store.set_current(&self.launcher.link_name(), release)
                {
                    tracing::warn!(group = %self.launcher.group, %error, "the release in service is incomplete");
                }
                ProcessState::Running(release)
            }
        }
    }

    async fn start(&mut self, start: &StartParams, audience: Audience) -> Result<(), String> {
        let launch = self.launcher.load(start.release)?;
        if !launch.kind.has_process() {
            self.inner.request_worker_restart();
            return self.switch(launch).await;
        }
        let directory = self.launcher.directory();
        let directory =
            directory.with_layout_for(LinkMode::Entries).map_err(directory.error_context())?;
        directory.undo_link().map_err(directory.error_context())?;
        self.published = None;
        self.inner.start(start, audience).await
    }

    /// Leaves a files-only release in place, because the next one replaces it atomically.
    async fn stop(&mut self, run: &ProcessSpec) -> String {
        match self.published {
            Some(_) => "replaced".to_owned(),
            None => self.inner.stop(run).await,
        }
    }

    async fn retire(&mut self, run: &ProcessSpec) {
        self.inner.retire(run).await;
    }

    async fn reconcile_workers(
        &mut self,
        launch: &Launch,
        is_in_use: bool,
        lease: Option<SingletonLease>,
    ) -> WorkerState {
        // `baton unadopt` stops the workers permanently.
        if self.published.is_some() && UnadoptMarker::exists(&self.dir) {
            return WorkerState::Running;
        }
        if self.published.is_some()
            && self.launcher.is_handover_overdue()
            && self.launcher.can_hand_over()
        {
            if let Err(reason) = self.inner.on_files_switched(launch).await {
                return WorkerState::Failed(reason);
            }
            self.set_published(launch.release);
            self.inner.request_worker_restart();
        }
        self.inner.reconcile_workers(launch, is_in_use, lease).await
    }

    fn request_worker_restart(&mut self) {
        self.inner.request_worker_restart();
    }

    fn main_pid(&self) -> Option<u32> {
        self.inner.main_pid()
    }

    async fn settings_files(&mut self) -> Option<SettingsFiles> {
        match self.published {
            Some(_) => Some(SettingsFiles::default()),
            None => self.inner.settings_files().await,
        }
    }

    fn process_user(&self) -> Result<Option<ProcessUser>, String> {
        self.published.as_ref().map_or_else(|| self.inner.process_user(), |it| it.user.clone())
    }

    async fn shut_down(&mut self, run: &ProcessSpec) {
        self.inner.shut_down(run).await;
    }

    async fn next_change(&mut self) -> ProcessState {
        let Some(PublishedRelease { release, .. }) = self.published else {
            return self.inner.next_change().await;
        };
        while self.linked_release() == Some(release) {
            self.propagate_permissions().await;
            self.restore_deleted_links().await;
            self.poll_interval.tick().await;
        }
        self.published = None;
        let directory = self.launcher.config.unit.directory.display();
        ProcessState::Ended(Some(format!("{directory} no longer leads to the release")))
    }
}
