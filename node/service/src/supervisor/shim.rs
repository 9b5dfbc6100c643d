//! Supervises a service without systemd, through a shim: a small process that owns the service and
//! outlives the daemon.

use std::path::PathBuf;

use baton_agent::service::WorkerState;
use baton_base::id::{GroupName, ReleaseId};
use baton_base::limits::REASON_BYTES_MAX;
use baton_base::text;
use baton_rollout::worker::state::SingletonLease;
use baton_spec::service::ProcessSpec;
use tokio::sync::mpsc;

use super::shim_workers::ShimWorkers;
use super::{ProcessState, Supervisor};
use crate::launch::{Audience, Launch};
use crate::retry::Retry;
use crate::secrets::SecretRedactor;
use crate::settings_hashes::SettingsFiles;
use crate::shim::client::{ServiceHandle, ShimCommand, ShimError, ShimUpdate};
use crate::shim::message::{ExitReport, ShimServiceState, StartParams};
use baton_host::user::ProcessUser;

pub(crate) struct ShimSupervisor {
    group: GroupName,
    handle: ServiceHandle,
    /// Release and process id of the running service.
    running_process: Option<(ReleaseId, u32)>,
    /// The shim's events. `None` until the shim has responded once.
    events: Option<mpsc::Receiver<ShimUpdate>>,
    workers: ShimWorkers,
    secrets: SecretRedactor,
}

impl ShimSupervisor {
    /// `dir` holds the shim's state. `directory` is the group's directory.
    pub(crate) fn new(
        group: GroupName,
        dir: PathBuf,
        directory: PathBuf,
        program: ShimCommand,
        secrets: SecretRedactor,
    ) -> Self {
        let workers =
            ShimWorkers::new(group.clone(), dir.with_file_name(""), directory, program.clone());
        let handle = ServiceHandle::new(dir, program);
        Self { group, handle, running_process: None, events: None, workers, secrets }
    }

    /// Returns a description of the exit, if the event says that the current process exited by
    /// itself.
    fn unexpected_exit(&mut self, event: ShimUpdate) -> Option<String> {
        let exit_report = match event {
            ShimUpdate::Exited(exit_report) => exit_report,
            ShimUpdate::Connected(status) => match status.state {
                ShimServiceState::Exited(exit_report) => exit_report,
                _ => return None,
            },
            ShimUpdate::Disconnected(error) => {
                tracing::warn!(group = %self.group, error, "the service's shim is away");
                return None;
            }
        };
        // The event may predate the last start, and refer to an earlier process of the same
        // release.
        let is_current_process =
            self.running_process == Some((exit_report.release, exit_report.pid));
        // A stop on request has already been reported.
        (is_current_process && !exit_report.was_stop_requested).then(|| {
            self.running_process = None;
            describe_exit(&exit_report, &self.secrets)
        })
    }
}

impl Supervisor for ShimSupervisor {
    async fn current_state(&mut self) -> ProcessState {
        let mut retry = Retry::new(&self.group, "asking the service's shim what runs");
        let status = loop {
            match self.handle.ensure_shim().await {
                Ok(status) => break status,
                Err(error) => retry.wait_after_failure(&error).await,
            }
        };
        retry.log_success();
        self.events = Some(self.handle.events());
        match status.state {
            ShimServiceState::Running(running) => {
                self.running_process = Some((running.release, running.pid));
                ProcessState::Running(running.release)
            }
            _ => ProcessState::Ended(None),
        }
    }

    /// Retries until the outcome is known. A response can be lost, for example while the host is
    /// suspended, and a running service must not be reported as failed.
    async fn start(&mut self, start: &StartParams, _: Audience) -> Result<(), String> {
        if start.command.is_empty() {
            return Err(
                "its baton.toml has no [run], and node.toml names no unit for the group".to_owned()
            );
        }
        let mut retry = Retry::new(&self.group, "starting the service");
        let mut is_outcome_unknown = false;
        self.workers.request_restart();
        let result = loop {
            let result = self.handle.start(start.clone()).await;
            is_outcome_unknown |=
                matches!(result, Err(ShimError::Timeout(_) | ShimError::Disconnected(_)));
            match result {
                Err(
                    error @ (ShimError::Timeout(_)
                    | ShimError::Disconnected(_)
                    | ShimError::StartFailed { .. }),
                ) if is_outcome_unknown => {
                    retry.wait_after_failure(&error).await;
                }
                result => break result,
            }
        };
        retry.log_success();
        self.running_process = Some((start.release, result.map_err(|error| error.to_string())?));
        Ok(())
    }

    async fn stop(&mut self, run: &ProcessSpec) -> String {
        let mut retry = Retry::new(&self.group, "stopping the service");
        let exit_report = loop {
            match self.handle.stop(run.signal(), run.stop_timeout).await {
                Ok(exit_report) => break exit_report,
                Err(error) => retry.wait_after_failure(&error).await,
            }
        };
        retry.log_success();
        self.running_process = None;
        exit_report.map_or_else(|| "stopped".to_owned(), |it| describe_exit(&it, &self.secrets))
    }

    async fn retire(&mut self, run: &ProcessSpec) {
        self.stop(run).await;
    }

    async fn reconcile_workers(
        &mut self,
        launch: &Launch,
        is_in_use: bool,
        lease: Option<SingletonLease>,
    ) -> WorkerState {
        match is_in_use {
            true => self
                .workers
                .reconcile(launch, &self.secrets, lease.is_some())
                .await
                .unwrap_or_else(|error| WorkerState::Failed(format!("a worker: {error}"))),
            false if launch.spec.workers.is_empty() => WorkerState::Running,
            false => WorkerState::Replacing,
        }
    }

    fn request_worker_restart(&mut self) {
        self.workers.request_restart();
    }

    fn main_pid(&self) -> Option<u32> {
        self.running_process.map(|(_, process)| process)
    }

    async fn settings_files(&mut self) -> Option<SettingsFiles> {
        Some(SettingsFiles::default())
    }

    fn process_user(&self) -> Result<Option<ProcessUser>, String> {
        Ok(None)
    }

    async fn shut_down(&mut self, run: &ProcessSpec) {
        if let Err(error) = self.handle.stop(run.signal(), run.stop_timeout).await {
            tracing::error!(group = %self.group, %error, "stopping the service");
        }
        self.workers.shut_down().await;
    }

    async fn next_change(&mut self) -> ProcessState {
        loop {
            let event = match &mut self.events {
                Some(events) => events.recv().await,
                None => None,
            };
            let Some(event) = event else { return std::future::pending().await };
            if let Some(reason) = self.unexpected_exit(event) {
                return ProcessState::Ended(Some(reason));
            }
        }
    }
}

/// Describes how a service exited, with its last output. Secrets are masked.
pub(super) fn describe_exit(exit_report: &ExitReport, secrets: &SecretRedactor) -> String {
    let mut text = format!("ended with {}", exit_report.exit);
    if !exit_report.last_lines.is_empty() {
        text.push('\n');
        text.push_str(&secrets.redact(&exit_report.last_lines.join("\n")));
    }
    text::shorten(&text, REASON_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shim::message::ProcessExit;

    #[test]
    fn exit_of_an_earlier_process_of_the_same_release_is_ignored() {
        let program = ShimCommand { program: "shim".into(), options: Vec::new() };
        let mut shim = ShimSupervisor::new(
            "web".parse().unwrap(),
            "run".into(),
            "srv".into(),
            program,
            SecretRedactor::default(),
        );
        let release = ReleaseId([1; 32]);
        shim.running_process = Some((release, 200));
        let end_of = |pid| {
            let (ended, ran_for, last_lines) =
                (ProcessExit::Unknown, Default::default(), Vec::new());
            ShimUpdate::Exited(Box::new(ExitReport {
                release,
                pid,
                run: 1,
                exit: ended,
                was_stop_requested: false,
                ran_for,
                last_lines,
            }))
        };
        assert_eq!(shim.unexpected_exit(end_of(100)), None);
        assert!(shim.unexpected_exit(end_of(200)).is_some());
    }
}
