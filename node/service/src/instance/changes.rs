//! Changes on the server that matter for the next start: settings, and free memory.

use std::path::PathBuf;

use baton_base::id::{ReleaseId, RevisionId};
use baton_rollout::agent::service::ServiceEvent;
use baton_rollout::cluster::trusted_proxies;

use super::Service;
use crate::launch::Launch;
use crate::leaving::Leaving;
use crate::memory;
use crate::offer::{record_start, started_with};
use crate::settings::{SETTINGS_FILE, Settings};
use crate::supervisor::Supervisor;

impl<S: Supervisor> Service<S> {
    /// Returns the file with the settings that the service was started with.
    pub(super) fn settings_file(&self) -> PathBuf {
        self.setup.dir.join(SETTINGS_FILE)
    }

    /// Returns the settings with which the service would be started now; `None` if they cannot be found out.
    async fn present_settings(&mut self) -> Option<Settings> {
        let files = self.supervisor.settings_files().await?;
        // A process keeps the values that it was started with, also after their files have changed.
        self.setup.launcher.secrets.learn(files.variables.clone());
        let run = &self.running.as_ref()?.spec.run;
        Some(Settings::now(&self.setup.settings_key, run, &files))
    }

    /// Records the present settings as those that the service was started with.
    pub(super) async fn record_settings(&mut self) {
        (self.started_with, self.changed) = (self.present_settings().await, None);
        let Some(settings) = &self.started_with else { return };
        if let Err(error) = settings.store(&self.settings_file()) {
            tracing::warn!(group = %self.setup.group, %error, "a changed configuration will not be seen");
        }
    }

    /// Reports which settings have changed since the service was started.
    pub(super) async fn compare_settings(&mut self) {
        // A busy systemd may not have answered at the start.
        let Some(before) = self.started_with.clone() else { return self.record_settings().await };
        let Some(settings) = self.present_settings().await else { return };
        let lacks_proxy = match &self.running {
            Some(running) => self.setup.launcher.lacks_proxy(&self.setup.dir, running).await,
            None => false,
        };
        let changed =
            trusted_proxies::join_changed_settings(lacks_proxy, settings.changed_since(&before));
        if changed != self.changed {
            self.changed.clone_from(&changed);
            self.tell(ServiceEvent::Outdated(changed)).await;
        }
    }

    /// Prepares a start with `revision`. If the daemon dies during it, nobody knows which settings the process has.
    pub(super) fn forget_revision(&self, revision: RevisionId) -> Result<(), String> {
        match started_with(&self.setup.dir) == revision {
            true => Ok(()),
            false => record_start(&self.setup.dir, RevisionId::UNKNOWN),
        }
    }

    /// Reports the revision of that start, unless the offer has changed meanwhile. After a failure, the old process may still run.
    pub(super) async fn settle_revision(
        &mut self,
        release: ReleaseId,
        revision: RevisionId,
        has_started: bool,
    ) {
        let is_certain = self.setup.launcher.offer.of(release).id == revision;
        let revision = if is_certain { revision } else { RevisionId::UNKNOWN };
        if has_started && let Err(error) = record_start(&self.setup.dir, revision) {
            tracing::warn!(group = %self.setup.group, error, "the next daemon will restart the service, as its settings are not recorded");
        }
        self.tell_revision(revision).await;
    }

    /// Reports the revision with which the service was last started, if that is news.
    pub(super) async fn tell_revision(&mut self, revision: RevisionId) {
        if std::mem::replace(&mut self.revision, revision) != revision {
            self.tell(ServiceEvent::StartedWith(revision)).await;
        }
    }

    /// Reports which settings of the group this server overrides.
    pub(super) async fn check_overrides(&mut self) {
        let names = self.setup.launcher.overrides();
        if names != self.overrides {
            self.overrides.clone_from(&names);
            self.tell(ServiceEvent::Overrides(names)).await;
        }
    }

    /// Lets the site in nginx follow the balancers and a person's own lines.
    pub(super) async fn keep_site(&self) {
        let launcher = &self.setup.launcher;
        // After a failed switch, the directory still shows the release before.
        let is_shown = |launch: &&Launch| {
            launcher.config.site.is_some() && launcher.directory().shows(launch.release)
        };
        if let Some(launch) = self.running.as_ref().filter(is_shown)
            && let Err(error) = launcher.keep_site(&self.setup.dir, launch).await
        {
            tracing::warn!(group = %self.setup.group, error, "the site in nginx is not up to date");
        }
    }

    /// Reports whether `baton unadopt` was interrupted.
    pub(super) async fn check_leaving(&mut self) {
        let is_interrupted = Leaving::is_interrupted(&self.setup.dir);
        if std::mem::replace(&mut self.is_half_given_back, is_interrupted) != is_interrupted {
            self.tell(ServiceEvent::HalfGivenBack(is_interrupted)).await;
        }
    }

    /// Reports whether a second instance would lack memory.
    pub(super) async fn check_memory(&self) {
        let Some(running) = self.setup.launcher.config.second.and(self.running.as_ref()) else {
            return;
        };
        let process = match &running.container {
            Some(container) => container.process().await,
            None => self.supervisor.process(),
        };
        let Some(process) = process else { return };
        if let Ok(shortage) = tokio::task::spawn_blocking(move || memory::shortage(process)).await {
            self.tell(ServiceEvent::Memory(shortage)).await;
        }
    }
}
