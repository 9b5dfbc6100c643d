//! Explains the failed probes of a service that has not been ready since its start: with the ports at
//! which it listens instead, and with its last output.

use std::time::{Duration, Instant};

use baton_agent::service::ProbeFailure;
use baton_api::wall_clock::unix_time;

use super::InstanceTask;
use crate::kind::StartMethod;
use crate::supervisor::Supervisor;
use crate::systemd::journal;
use crate::{excerpt, listener, logs};

const QUOTED_LINES: usize = 8;

/// Most services refuse connections for a second or two, and need no explanation.
const REFRESH_INTERVAL: Duration = Duration::from_secs(3);

/// The last explanation. It is kept for a while, because each new one is a report to the leader.
#[derive(Default)]
pub(super) struct StartupDetails {
    read_at: Option<Instant>,
    text: String,
}

impl<S: Supervisor> InstanceTask<S> {
    pub(super) async fn explain_startup(&mut self, failure: &mut ProbeFailure) {
        let Some((started_at, launch)) =
            self.awaiting_ready_since.zip(self.running_launch.as_ref())
        else {
            return;
        };
        if self.startup.read_at.is_some_and(|read_at| read_at < started_at.into_std()) {
            self.startup = StartupDetails::default();
        }
        let age = started_at.elapsed();
        let is_due = match self.startup.read_at {
            None => age >= REFRESH_INTERVAL || matches!(failure, ProbeFailure::ServerError(_)),
            Some(read_at) => {
                read_at.elapsed() >= REFRESH_INTERVAL && age <= launch.spec.ready.deadline
            }
        };
        if is_due {
            let is_closed = matches!(failure, ProbeFailure::Closed(_));
            let processes = match is_closed && launch.isolated_container().is_none() {
                true => self.service_processes().await,
                false => None,
            };
            let (read_output, launcher) = (self.output_reader(), &self.context.launcher);
            let read = tokio::task::spawn_blocking(move || {
                (
                    processes.map(|it| listener::ports_of(&it)),
                    read_output(unix_time().saturating_sub(age)),
                )
            });
            let (ports, lines) = read.await.unwrap_or_default();
            let output = launcher.secrets.redact(&lines.join("\n"));
            let hint = logs::read_only_hint(&output, &launcher.group, Some(&launcher.config));
            let ports = ports
                .into_iter()
                .flatten()
                .map(|port| port.to_string())
                .reduce(|all, next| format!("{all}, {next}"));
            let first_line =
                ports.map(|ports| format!("; the service listens at port {ports} instead"));
            let lines = [first_line.unwrap_or_default()]
                .into_iter()
                .chain(excerpt::extract_for_start(&output, QUOTED_LINES))
                .chain(hint.filter(|_| launcher.config.container.is_none()));
            let text = Vec::from_iter(lines).join("\n");
            self.startup = StartupDetails { read_at: Some(Instant::now()), text };
        }
        failure.append(&self.startup.text);
    }

    /// Returns a blocking function that reads the service's last lines. Under systemd, it returns only
    /// those since a time of the wall clock.
    pub(super) fn output_reader(&self) -> impl FnOnce(Duration) -> Vec<String> + Send + use<S> {
        let (launcher, dir) = (&self.context.launcher, self.context.dir.clone());
        let unit = (launcher.kind.start_method() != StartMethod::Shim)
            .then(|| launcher.config.slot_unit(launcher.slot).name);
        move |since| match unit {
            Some(unit) => journal::lines_since(&unit, since),
            None => logs::tail(&dir, excerpt::INPUT_LINES_MAX).unwrap_or_default(),
        }
    }
}
