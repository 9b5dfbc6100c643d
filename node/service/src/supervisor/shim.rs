//! Supervision by a shim.

use std::path::PathBuf;

use baton_base::id::{GroupName, ReleaseId};
use baton_base::limits::REASON_BYTES_MAX;
use baton_base::text;
use baton_rollout::agent::service::WorkerState;
use baton_rollout::cluster::singleton_lease::SingletonLease;
use baton_spec::service::ProcessSpec;
use tokio::sync::mpsc;

use super::shim_workers::ShimWorkers;
use super::{ProcessState, Supervisor};
use crate::attempts::Attempts;
use crate::launch::{Audience, Launch};
use crate::secrets::Secrets;
use crate::settings::SettingsFiles;
use crate::shim::exec::{ExecError, News, ServiceHandle, ShimProgram};
use crate::shim::message::{Exited, Start, State};
use baton_host::user::ProcessUser;

/// Service that a shim runs.
pub(crate) struct ShimSupervisor {
    group: GroupName,
    handle: ServiceHandle,
    /// Release and id of the process.
    running: Option<(ReleaseId, u32)>,
    /// Events of the shim, subscribed to once it has answered.
    news: Option<mpsc::Receiver<News>>,
    workers: ShimWorkers,
    secrets: Secrets,
}

impl ShimSupervisor {
    /// Creates the supervisor whose state is in `dir`. `directory` is the one of the group.
    pub(crate) fn new(
        group: GroupName,
        dir: PathBuf,
        directory: PathBuf,
        program: ShimProgram,
        secrets: Secrets,
    ) -> Self {
        let workers =
            ShimWorkers::new(group.clone(), dir.with_file_name(""), directory, program.clone());
        let handle = ServiceHandle::new(dir, program);
        Self { group, handle, running: None, news: None, workers, secrets }
    }

    /// Returns how the process has ended by itself, if the news say so.
    fn ended(&mut self, news: News) -> Option<String> {
        let exited = match news {
            News::Exited(exited) => exited,
            News::Connected(status) => match status.state {
                State::Exited(exited) => exited,
                _ => return None,
            },
            News::Lost(error) => {
                tracing::warn!(group = %self.group, error, "the service's shim is away");
                return None;
            }
        };
        // News can be older than the last start, and tell of an earlier process of the same release.
        let ours = self.running == Some((exited.release, exited.pid));
        // A stop on request has already been reported.
        (ours && !exited.asked).then(|| {
            self.running = None;
            in_words(&exited, &self.secrets)
        })
    }
}

impl Supervisor for ShimSupervisor {
    async fn find(&mut self) -> ProcessState {
        let mut attempts = Attempts::new(&self.group, "asking the service's shim what runs");
        let status = loop {
            match self.handle.ensure_shim().await {
                Ok(status) => break status,
                Err(error) => attempts.failed(&error).await,
            }
        };
        attempts.succeeded();
        self.news = Some(self.handle.events());
        match status.state {
            State::Running(running) => {
                self.running = Some((running.release, running.pid));
                ProcessState::Running(running.release)
            }
            _ => ProcessState::Ended(None),
        }
    }

    /// Repeats the request until the result is known. An answer can be lost, for example while the host sleeps, and a
    /// running service must not be reported as failed.
    async fn start(&mut self, start: &Start, _: Audience) -> Result<(), String> {
        if start.command.is_empty() {
            return Err(
                "its baton.toml has no [run], and node.toml names no unit for the group".to_owned()
            );
        }
        let mut attempts = Attempts::new(&self.group, "starting the service");
        let mut open = false;
        self.workers.renew();
        let ended = loop {
            let ended = self.handle.start(start.clone()).await;
            open |= matches!(ended, Err(ExecError::Timeout(_) | ExecError::Lost(_)));
            match ended {
                Err(
                    error @ (ExecError::Timeout(_) | ExecError::Lost(_) | ExecError::NoShim { .. }),
                ) if open => {
                    attempts.failed(&error).await;
                }
                ended => break ended,
            }
        };
        attempts.succeeded();
        self.running = Some((start.release, ended.map_err(|error| error.to_string())?));
        Ok(())
    }

    async fn stop(&mut self, run: &ProcessSpec) -> String {
        let mut attempts = Attempts::new(&self.group, "stopping the service");
        let exited = loop {
            match self.handle.stop(run.signal(), run.stop_timeout).await {
                Ok(exited) => break exited,
                Err(error) => attempts.failed(&error).await,
            }
        };
        attempts.succeeded();
        self.running = None;
        exited.map_or_else(|| "stopped".to_owned(), |it| in_words(&it, &self.secrets))
    }

    async fn retire(&mut self, run: &ProcessSpec) {
        self.stop(run).await;
    }

    async fn tend_workers(
        &mut self,
        launch: &Launch,
        is_in_use: bool,
        seat: Option<SingletonLease>,
    ) -> WorkerState {
        match is_in_use {
            true => self
                .workers
                .tend(launch, &self.secrets, seat.is_some())
                .await
                .unwrap_or_else(|it| WorkerState::Failed(format!("a worker: {it}"))),
            false if launch.spec.workers.is_empty() => WorkerState::Running,
            false => WorkerState::Replacing,
        }
    }

    fn renew_workers(&mut self) {
        self.workers.renew();
    }

    fn process(&self) -> Option<u32> {
        self.running.map(|(_, process)| process)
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

    async fn change(&mut self) -> ProcessState {
        loop {
            let news = match &mut self.news {
                Some(news) => news.recv().await,
                None => None,
            };
            let Some(news) = news else { return std::future::pending().await };
            if let Some(reason) = self.ended(news) {
                return ProcessState::Ended(Some(reason));
            }
        }
    }
}

/// Describes how a service ended, with its last output.
pub(super) fn in_words(exited: &Exited, secrets: &Secrets) -> String {
    let mut text = format!("ended with {}", exited.ended);
    if !exited.last_lines.is_empty() {
        text.push('\n');
        text.push_str(&secrets.hide(&exited.last_lines.join("\n")));
    }
    text::shorten(&text, REASON_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shim::message::Ended;

    #[test]
    fn the_end_of_an_earlier_process_of_the_release_is_not_that_of_the_service() {
        let program = ShimProgram { program: "shim".into(), options: Vec::new() };
        let mut shim = ShimSupervisor::new(
            "web".parse().unwrap(),
            "run".into(),
            "srv".into(),
            program,
            Secrets::default(),
        );
        let release = ReleaseId([1; 32]);
        shim.running = Some((release, 200));
        let end_of = |pid| {
            let (ended, ran_for, last_lines) = (Ended::Unknown, Default::default(), Vec::new());
            News::Exited(Box::new(Exited {
                release,
                pid,
                run: 1,
                ended,
                asked: false,
                ran_for,
                last_lines,
            }))
        };
        assert_eq!(shim.ended(end_of(100)), None);
        assert!(shim.ended(end_of(200)).is_some());
    }
}
