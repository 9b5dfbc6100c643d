//! Watches for changes on the server that affect the next start: settings and free memory.

use std::path::PathBuf;

use baton_agent::service::ServiceEvent;
use baton_base::id::{ReleaseId, RevisionId};
use baton_rollout::balancer::trusted_proxies;

use super::InstanceTask;
use crate::isolation::HandoverPhase;
use crate::launch::Launch;
use crate::memory;
use crate::mesh_settings::{last_start_revision, record_start};
use crate::settings_hashes::{SETTINGS_FILE, SettingsHashes};
use crate::supervisor::{Supervisor, blocking};
use crate::unadopt_marker::UnadoptMarker;

impl<S: Supervisor> InstanceTask<S> {
    /// Returns the file with the settings that the service was started with.
    pub(super) fn settings_file(&self) -> PathBuf {
        self.context.dir.join(SETTINGS_FILE)
    }

    /// Returns the settings with which the service would start at this moment; `None` if they
    /// cannot be determined.
    async fn current_settings(&mut self) -> Option<SettingsHashes> {
        let files = self.supervisor.settings_files().await?;
        // A process keeps the values that it started with, even after their files have changed.
        self.context.launcher.secrets.add_files(files.variables.clone());
        let run = &self.running_launch.as_ref()?.spec.run;
        Some(SettingsHashes::compute(&self.context.settings_key, run, &files))
    }

    /// Records the current settings as those that the service started with.
    pub(super) async fn record_settings(&mut self) {
        (self.settings_at_start, self.changed_settings) = (self.current_settings().await, None);
        let Some(settings) = &self.settings_at_start else { return };
        if let Err(error) = settings.store(&self.settings_file()) {
            tracing::warn!(group = %self.context.group, %error, "a changed configuration will not be seen");
        }
    }

    /// Reports which settings have changed since the service was started.
    pub(super) async fn compare_settings(&mut self) {
        // A busy systemd may not have responded at the start.
        let Some(settings_at_start) = self.settings_at_start.clone() else {
            return self.record_settings().await;
        };
        let Some(settings) = self.current_settings().await else { return };
        let lacks_proxy = match &self.running_launch {
            Some(running) => {
                self.context.launcher.has_untrusted_balancer(&self.context.dir, running).await
            }
            None => false,
        };
        let changed_names = trusted_proxies::join_changed_settings(
            lacks_proxy,
            settings.changed_since(&settings_at_start),
        );
        if changed_names != self.changed_settings {
            self.changed_settings.clone_from(&changed_names);
            self.report(ServiceEvent::Outdated(changed_names)).await;
        }
    }

    /// Marks the recorded revision as unknown before a start with a different `revision`. If the
    /// daemon dies during the start, it is unclear which settings the process has.
    pub(super) fn invalidate_revision(&self, revision: RevisionId) -> Result<(), String> {
        match last_start_revision(&self.context.dir) == revision {
            true => Ok(()),
            false => record_start(&self.context.dir, RevisionId::UNKNOWN),
        }
    }

    /// Reports the revision of a start, or "unknown" if the settings have changed meanwhile. It is
    /// recorded only after a success, because after a failure the old process may still be running.
    pub(super) async fn commit_revision(
        &mut self,
        release: ReleaseId,
        revision: RevisionId,
        has_started: bool,
    ) {
        let is_certain = self.context.launcher.mesh_settings.for_release(release).id == revision;
        let revision = if is_certain { revision } else { RevisionId::UNKNOWN };
        if has_started && let Err(error) = record_start(&self.context.dir, revision) {
            tracing::warn!(group = %self.context.group, error, "the next daemon will restart the service, as its settings are not recorded");
        }
        self.report_revision(revision).await;
    }

    /// Reports the revision with which the service last started, if it has changed.
    pub(super) async fn report_revision(&mut self, revision: RevisionId) {
        if std::mem::replace(&mut self.revision, revision) != revision {
            self.report(ServiceEvent::StartedWith(revision)).await;
        }
    }

    /// Reports which settings of the group this server overrides.
    pub(super) async fn check_overrides(&mut self) {
        let names = self.context.launcher.overrides();
        if names != self.overrides {
            self.overrides.clone_from(&names);
            self.report(ServiceEvent::Overrides(names)).await;
        }
    }

    /// Updates the nginx site after the balancers or the admin's config snippets have changed.
    pub(super) async fn sync_site(&self) {
        let launcher = &self.context.launcher;
        // After a failed switch, the directory still shows the previous release.
        let is_shown = |launch: &&Launch| {
            launcher.config.site.is_some() && launcher.directory().is_serving(launch.release)
        };
        if let Some(launch) = self.running_launch.as_ref().filter(is_shown)
            && let Err(error) = launcher.sync_site(&self.context.dir, launch).await
        {
            tracing::warn!(group = %self.context.group, error, "the site in nginx is not up to date");
        }
    }

    pub(super) async fn close_ports(&self) -> Result<(), String> {
        let result = self.context.launcher.close_ports(self.context.agent_check.as_deref()).await;
        result.map_err(|reason| {
            format!("the ports cannot be closed to all but the balancers: {reason}")
        })
    }

    pub(super) async fn update_ports(&self) {
        if let Err(error) = self.context.launcher.update_ports(false).await {
            tracing::warn!(group = %self.context.group, error, "the filter of the group's ports is not up to date");
        }
    }

    /// Lets in a web server that has begun to serve the group's files. Data is first closed by a start.
    pub(super) async fn isolate_data(&self) {
        let launcher = self.context.launcher.clone();
        let Some(launch) =
            self.running_launch.clone().filter(|_| self.is_in_use() && launcher.is_isolated())
        else {
            return;
        };
        if let Err(error) =
            blocking(move || launcher.isolate_data(&launch, HandoverPhase::Upkeep)).await
        {
            tracing::warn!(group = %self.context.group, error, "the rights to the group's data are not up to date");
        }
    }

    /// Reports whether `baton unadopt` was interrupted.
    pub(super) async fn check_unadopt(&mut self) {
        let is_interrupted = UnadoptMarker::is_interrupted(&self.context.dir);
        if std::mem::replace(&mut self.is_unadopt_interrupted, is_interrupted) != is_interrupted {
            self.report(ServiceEvent::HalfGivenBack(is_interrupted)).await;
        }
    }

    /// Reports whether a second instance would lack memory.
    pub(super) async fn check_memory(&self) {
        let Some(running) =
            self.context.launcher.config.second_slot.and(self.running_launch.as_ref())
        else {
            return;
        };
        let process = match &running.container {
            Some(container) => container.pid().await,
            None => self.supervisor.main_pid(),
        };
        let Some(process) = process else { return };
        if let Ok(shortage) = tokio::task::spawn_blocking(move || memory::shortage(process)).await {
            self.report(ServiceEvent::Memory(shortage)).await;
        }
    }
}
