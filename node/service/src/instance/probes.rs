//! Schedules the readiness probes of an instance, handles their results, and supervises its workers
//! after each success.

use std::time::Duration;

use baton_agent::service::{ProbeFailure, ServiceEvent, WorkerState, startup_probe_interval};
use baton_base::id::ReleaseId;
use baton_spec::service::ReadinessProbe;

use super::{CONNECTION_COUNT_INTERVAL, InstanceTask};
use crate::container::written_data;
use crate::supervisor::Supervisor;
use crate::worker_limits::is_halted;

impl<S: Supervisor> InstanceTask<S> {
    /// Probes the service in the background. Returns the delay until the next probe.
    pub(super) fn start_probe(&mut self) -> Duration {
        let Some(running) = &self.running_launch else { return CONNECTION_COUNT_INTERVAL };
        let ready = &running.spec.ready;
        if !self.is_probing {
            self.is_probing = true;
            let (readiness, tree, release) = (ready.clone(), running.tree.clone(), running.release);
            let (results, secrets) =
                (self.probe_results.clone(), self.context.launcher.secrets.clone());
            let (prober, domain) =
                (self.prober.clone(), self.context.launcher.mesh_settings.domain());
            let needs_user = matches!(readiness.probe, ReadinessProbe::Command(_))
                || readiness.http_options.socket.is_some();
            let user = if needs_user { self.supervisor.process_user() } else { Ok(None) };
            let consumer = self
                .context
                .launcher
                .config
                .has_consumer()
                .then(|| (self.context.hooks.clone(), running.clone()));
            tokio::spawn(async move {
                let mut result = match user {
                    Ok(user) => prober.probe(&readiness, domain, (&tree, user, &secrets)).await,
                    Err(reason) => Err(reason.into()),
                };
                if let Some((hooks, launch)) = consumer.filter(|_| result.is_ok()) {
                    result = hooks.check_consumer(&launch).await.map_err(ProbeFailure::Other);
                }
                let _ = results.send((release, result)).await;
            });
        }
        self.awaiting_ready_since
            .map_or(ready.interval, |since| startup_probe_interval(since.elapsed(), ready.interval))
    }

    pub(super) async fn handle_probe_result(
        &mut self,
        release: ReleaseId,
        result: Result<(), ProbeFailure>,
    ) {
        self.is_probing = false;
        if self.warm_up.trusts_probe(self.awake_time())
            && self.running_launch.as_ref().is_some_and(|running| running.release == release)
        {
            let result = match result {
                Ok(()) => self.check_port().await.map_err(ProbeFailure::Other),
                Err(mut failure) => {
                    self.explain_startup(&mut failure).await;
                    Err(failure)
                }
            };
            if result.is_ok() {
                self.on_probe_success();
                self.reconcile_workers().await;
            }
            let result = result
                .map_err(|failure| self.crash_reason.clone().map_or(failure, ProbeFailure::Other));
            self.report(ServiceEvent::Probed(result)).await;
            let is_checked_as_whole = self
                .context
                .agent_check
                .as_ref()
                .is_some_and(|agent| agent.is_checked_as_whole(&self.context.group));
            // The other slot may have reported the opposite since.
            if std::mem::replace(&mut self.is_checked_as_whole, is_checked_as_whole)
                != is_checked_as_whole
                || self.context.launcher.config.second_slot.is_some()
            {
                self.report(ServiceEvent::CheckedAsWhole(is_checked_as_whole)).await;
            }
        }
    }

    async fn reconcile_workers(&mut self) {
        let Some(running) = &self.running_launch else { return };
        let limits = self.context.launcher.worker_limits.lock().await;
        let lease = limits.singleton_lease.filter(|_| limits.allows_once());
        let state = match is_halted(&self.context.dir.with_file_name(self.context.group.as_str())) {
            true => WorkerState::Running,
            false => self.supervisor.reconcile_workers(running, self.is_in_use(), lease).await,
        };
        drop(limits);
        self.report(ServiceEvent::Workers(state)).await;
    }

    fn on_probe_success(&mut self) {
        let is_new = !self.was_ready || !self.was_ready_since_start || self.crash_reason.is_some();
        let container = self.running_launch.as_ref().and_then(|running| running.container.as_ref());
        if let Some(container) = container.filter(|_| is_new) {
            let (engine, name) = (container.config.engine, container.name.clone());
            tokio::spawn(written_data::record_ready(engine, name, jiff::Timestamp::now()));
        }
        (self.was_ready_since_start, self.crash_reason, self.awaiting_ready_since) =
            (true, None, None);
        self.warm_up.on_probe_passed(self.awake_time());
        if !std::mem::replace(&mut self.was_ready, true) {
            self.publish_state();
        }
    }
}
