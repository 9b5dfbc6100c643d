//! Runs the hooks of one service: one at a time, each with a time limit, and with its output in the
//! daemon's log.

use std::sync::Arc;

use baton_base::id::{GroupName, NodeName};
use tokio::process::Command;
use tokio::sync::Mutex;
use tokio::time::timeout;
use tracing::Instrument as _;

use super::command;
use super::launch::{Audience, Launch, Launcher};
use super::secrets::SecretRedactor;
use baton_host::config::{Hook, HooksConfig};
use baton_host::executable;

pub(crate) struct Hooks {
    config: HooksConfig,
    node: NodeName,
    group: GroupName,
    port: Option<String>,
    secrets: SecretRedactor,
    run_lock: Arc<Mutex<()>>,
}

impl Hooks {
    pub(crate) fn new(launcher: &Launcher, node: NodeName) -> Self {
        let (config, group) = (launcher.config.hooks.clone(), launcher.group.clone());
        let (port, secrets) = (launcher.port(Audience::Users), launcher.secrets.clone());
        Self { config, node, group, port, secrets, run_lock: Arc::default() }
    }

    /// Runs a hook for the release that is running or about to start. A hook without a command
    /// succeeds.
    pub(crate) fn run(
        &self,
        hook: Hook,
        launch: Option<&Launch>,
    ) -> impl Future<Output = Result<(), String>> + use<> {
        let (command, time_limit) = (self.command(hook, launch), self.config.timeout);
        let (run_lock, secrets) = (Arc::clone(&self.run_lock), self.secrets.clone());
        let run = async move {
            let Some(command) = command else { return Ok(()) };
            let _guard = run_lock.lock().await;
            let program = command.as_std().get_program().display().to_string();
            let error = match timeout(time_limit, command::run_logged(command, &secrets)).await {
                Ok(Ok(exit)) if exit.status.success() => {
                    tracing::info!("succeeded");
                    return Ok(());
                }
                Ok(Ok(exit)) => exit.describe_redacted(&secrets),
                Ok(Err(error)) => format!("{program}: {error}"),
                Err(_) => format!("killed after {time_limit:?}"),
            };
            tracing::warn!(error, "failed");
            Err(format!("the hook {hook} failed: {error} (its output: journalctl -u baton)"))
        };
        run.instrument(tracing::info_span!("hook", name = %hook, group = %self.group))
    }

    fn command(&self, hook: Hook, launch: Option<&Launch>) -> Option<Command> {
        let (program, arguments) = self.config.commands.get(&hook)?.split_first()?;
        let mut command = Command::new(program);
        command
            .args(arguments)
            .current_dir("/")
            .env_clear()
            .envs(executable::environment())
            .envs(self.port.as_ref().map(|port| ("BATON_PORT", port)))
            .env("BATON_HOOK", hook.to_string())
            .env("BATON_NODE", self.node.as_str())
            .env("BATON_GROUP", self.group.as_str());
        if let Some(launch) = launch {
            command
                .env("BATON_VERSION", launch.version.as_str())
                .env("BATON_RELEASE_DIR", &launch.tree);
        }
        Some(command)
    }
}
