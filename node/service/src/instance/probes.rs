//! Probes of an instance, and of its workers.

use std::time::Duration;

use baton_base::id::ReleaseId;
use baton_rollout::agent::service::{
    ProbeFailure, ServiceEvent, WorkerState, startup_probe_interval,
};
use baton_spec::service::ReadinessProbe;

use super::{COUNT_EVERY, Service};
use crate::supervisor::Supervisor;
use crate::worker_limits::is_halted;

impl<S: Supervisor> Service<S> {
    /// Probes the service in the background. Returns the pause before the next probe.
    pub(super) fn ask(&mut self) -> Duration {
        let Some(running) = &self.running else { return COUNT_EVERY };
        let ready = &running.spec.ready;
        if !self.probing {
            self.probing = true;
            let (what, tree, release) = (ready.clone(), running.tree.clone(), running.release);
            let (answers, secrets) = (self.probed.clone(), self.setup.launcher.secrets.clone());
            let (prober, domain) = (self.prober.clone(), self.setup.launcher.offer.domain());
            let needs_user =
                matches!(what.probe, ReadinessProbe::Command(_)) || what.question.socket.is_some();
            let user = if needs_user { self.supervisor.process_user() } else { Ok(None) };
            tokio::spawn(async move {
                let answer = match user {
                    Ok(user) => prober.ask(&what, domain, (&tree, user, &secrets)).await,
                    Err(reason) => Err(reason.into()),
                };
                let _ = answers.send((release, answer)).await;
            });
        }
        self.awaited_since
            .map_or(ready.interval, |it| startup_probe_interval(it.elapsed(), ready.interval))
    }

    pub(super) async fn take_answer(
        &mut self,
        release: ReleaseId,
        answer: Result<(), ProbeFailure>,
    ) {
        self.probing = false;
        if self.warm_up.trusts_probe(self.awake_time())
            && self.running.as_ref().is_some_and(|running| running.release == release)
        {
            let answer = if answer.is_ok() {
                self.check_port().await.map_err(ProbeFailure::Other)
            } else {
                answer
            };
            if answer.is_ok() {
                self.passed_probe();
                self.tend_workers().await;
            }
            let answer =
                answer.map_err(|seen| self.crash.clone().map_or(seen, ProbeFailure::Other));
            self.tell(ServiceEvent::Probed(answer)).await;
            let is_so = self
                .setup
                .agent_check
                .as_ref()
                .is_some_and(|it| it.is_checked_as_whole(&self.setup.group));
            // The other slot may have said the opposite last.
            if std::mem::replace(&mut self.is_checked_as_whole, is_so) != is_so
                || self.setup.launcher.config.second.is_some()
            {
                self.tell(ServiceEvent::CheckedAsWhole(is_so)).await;
            }
        }
    }

    async fn tend_workers(&mut self) {
        let Some(running) = &self.running else { return };
        let order = self.setup.launcher.limits.lock().await;
        let seat = order.seat.filter(|_| order.allows_once());
        let state = match is_halted(&self.setup.dir.with_file_name(self.setup.group.as_str())) {
            true => WorkerState::Running,
            false => self.supervisor.tend_workers(running, self.is_in_use(), seat).await,
        };
        drop(order);
        self.tell(ServiceEvent::Workers(state)).await;
    }

    fn passed_probe(&mut self) {
        (self.has_arrived, self.crash, self.awaited_since) = (true, None, None);
        self.warm_up.passed_probe(self.awake_time());
        if !std::mem::replace(&mut self.was_ready, true) {
            self.tell_balancer();
        }
    }
}
