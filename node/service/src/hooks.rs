//! Runs the hooks and the activation command of one service: one at a time, each with a time limit,
//! and with its output in the daemon's log.

use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use baton_base::id::{GroupName, NodeName};
use baton_files::access::FileAccess;
use tokio::process::Command;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tracing::Instrument as _;

use super::command;
use super::launch::{Audience, Launch, Launcher};
use super::secrets::SecretRedactor;
use baton_host::config::{Hook, HooksConfig};
use baton_host::executable;

/// File in the service's state directory that is locked while an activation command runs.
const ACTIVATION_LOCK: &str = "activating";
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone)]
pub(crate) struct Hooks {
    config: HooksConfig,
    activate: Option<String>,
    directory: PathBuf,
    node: NodeName,
    group: GroupName,
    port: Option<String>,
    secrets: SecretRedactor,
    run_lock: Arc<Mutex<()>>,
}

impl Hooks {
    pub(crate) fn new(launcher: &Launcher, node: NodeName) -> Self {
        Self {
            config: launcher.config.hooks.clone(),
            activate: launcher.config.activate.clone(),
            directory: launcher.config.unit.directory.clone(),
            node,
            group: launcher.group.clone(),
            port: launcher.port(Audience::Users),
            secrets: launcher.secrets.clone(),
            run_lock: Arc::default(),
        }
    }

    /// Runs a hook for the release that is running or about to start. A hook without a command
    /// succeeds.
    pub(crate) fn run(
        &self,
        hook: Hook,
        launch: Option<&Launch>,
    ) -> impl Future<Output = Result<(), String>> + use<> {
        let args = self.config.commands.get(&hook);
        let command = args.and_then(|args| self.command(&hook.to_string(), args, launch));
        let hooks = self.clone();
        let run = async move {
            let Some(command) = command else { return Ok(()) };
            let result = hooks.run_command(command, Stdio::null(), hooks.config.timeout).await;
            result.map_err(|error| {
                format!("the hook {hook} failed: {error} (its output: journalctl -u baton)")
            })
        };
        run.instrument(tracing::info_span!("hook", name = %hook, group = %self.group))
    }

    /// Runs the activation command, if there is one, for the release that the directory now shows.
    pub(crate) async fn activate(&self, launch: &Launch, state_dir: &Path) -> Result<(), String> {
        let Some(line) = &self.activate else { return Ok(()) };
        let args = ["/bin/sh", "-c", line].map(str::to_owned);
        let Some(command) = self.command("activate", &args, Some(launch)) else { return Ok(()) };
        let (path, time_limit) = (state_dir.join(ACTIVATION_LOCK), self.config.activation_timeout);
        let lock_error = |error| format!("{}: {error}", path.display());
        // The command inherits the lock as its empty input, and so holds it if the daemon is killed.
        let input = lock_after_orphan(&path, time_limit).await.map_err(lock_error)?;
        let span = tracing::info_span!("hook", name = "activate", group = %self.group);
        let result = self.run_command(command, input.into(), time_limit).instrument(span).await;
        // A program that the command has started for good may still hold the lock.
        std::fs::remove_file(&path).map_err(lock_error)?;
        let line = command::truncate_line(&self.secrets.redact(line));
        result.map_err(|error| format!("`{line}` failed: {error}"))
    }

    async fn run_command(
        &self,
        command: Command,
        input: Stdio,
        time_limit: Duration,
    ) -> Result<(), String> {
        let _guard = self.run_lock.lock().await;
        let program = command.as_std().get_program().display().to_string();
        let started_at = SystemTime::now();
        let error =
            match timeout(time_limit, command::run_logged(command, input, &self.secrets)).await {
                Ok(Ok(exit)) if exit.status.success() => {
                    tracing::info!("succeeded");
                    return Ok(());
                }
                Ok(Ok(exit)) => {
                    exit.with_unit_output(started_at).await.describe_redacted(&self.secrets)
                }
                Ok(Err(error)) => format!("{program}: {error}"),
                Err(_) => format!("killed after {time_limit:?}"),
            };
        tracing::warn!(error, "failed");
        Err(error)
    }

    fn command(&self, name: &str, args: &[String], launch: Option<&Launch>) -> Option<Command> {
        let (program, arguments) = args.split_first()?;
        let mut command = Command::new(program);
        command
            .args(arguments)
            .current_dir("/")
            .env_clear()
            .envs(executable::environment())
            .envs(self.port.as_ref().map(|port| ("BATON_PORT", port)))
            .env("BATON_HOOK", name)
            .env("BATON_NODE", self.node.as_str())
            .env("BATON_GROUP", self.group.as_str())
            .env("BATON_DIRECTORY", &self.directory);
        if let Some(launch) = launch {
            command
                .env("BATON_VERSION", launch.version.as_str())
                .env("BATON_RELEASE_DIR", &launch.tree);
        }
        Some(command)
    }
}

/// Returns a new locked file at `path`. First waits, for at most `time_limit`, for a command that a
/// killed daemon has left running. Two at once would take two places of the cap.
async fn lock_after_orphan(path: &Path, time_limit: Duration) -> io::Result<File> {
    if let Ok(old_lock) = File::open(path) {
        let deadline = Instant::now() + time_limit;
        while matches!(old_lock.try_lock(), Err(TryLockError::WouldBlock))
            && Instant::now() < deadline
        {
            sleep(LOCK_POLL_INTERVAL).await;
        }
        std::fs::remove_file(path)?;
    }
    FileAccess::Private.create_new_file(path)?;
    let file = File::open(path)?;
    file.lock().map(|()| file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn activation_waits_for_the_command_of_a_killed_daemon() {
        let directory = tempfile::tempdir().unwrap();
        let (path, log) = (directory.path().join("lock"), directory.path().join("log"));
        let time_limit = Duration::from_secs(60);
        let input = lock_after_orphan(&path, time_limit).await.unwrap();
        let script = format!("sleep 0.3; echo ended >{}", log.display());
        let mut orphan = Command::new("sh").args(["-c", &script]).stdin(input).spawn().unwrap();
        lock_after_orphan(&path, time_limit).await.unwrap();
        assert!(log.exists());
        orphan.wait().await.unwrap();
    }
}
