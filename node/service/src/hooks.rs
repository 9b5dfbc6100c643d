//! Runs the hooks and the activation command of one service: one at a time, each with a time limit,
//! and with its output in the daemon's log. What they start in the background keeps running. Also runs the
//! group's check, which tells whether the consumer of its files works.

use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use baton_base::id::{GroupName, NodeName};
use baton_document::activation::is_url;
use baton_files::access::FileAccess;
use baton_spec::service::{Readiness, ReadinessProbe};
use tokio::process::Command;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tracing::Instrument as _;

use super::consumer::{ConsumerUnits, UnitsState};
use super::launch::{Audience, Launch, Launcher};
use super::secrets::SecretRedactor;
use super::{command, probe};
use baton_base::slot::Slot;
use baton_files::file::AtomicWriter;
use baton_host::config::{Config, Hook, HooksConfig};
use baton_host::executable;

/// File in the service's state directory that is locked while a hook or an activation command runs.
const LOCK_FILE: &str = "activating";
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// File in the service's state directory with the last lines of the last activation command.
const OUTPUT_FILE: &str = "activation.log";

/// Longer checks would let the readiness of a release of files expire between two of them.
const CHECK_TIMEOUT: Duration = Duration::from_secs(4);
const CHECK_RETRY_DELAY: Duration = Duration::from_millis(200);

/// A consumer gets this long to pass its check after an activation, and a second for so many bytes of the release.
const LOAD_TIMEOUT_MIN: Duration = Duration::from_secs(30);
const LOAD_TIMEOUT_MAX: Duration = Duration::from_secs(30 * 60);
const LOADED_BYTES_PER_SECOND: u64 = 10_000_000;

/// Returns the last lines of a group's last activation command. Does blocking I/O.
pub fn activation_output(config: &Config, group: &GroupName) -> String {
    let directory = super::launch::state_dir(&config.run_dir, &Slot::First.with_name(group));
    std::fs::read_to_string(directory.join(OUTPUT_FILE)).unwrap_or_default()
}

#[derive(Clone)]
pub(crate) struct Hooks {
    output_file: PathBuf,
    config: HooksConfig,
    activate: Option<String>,
    check: Option<String>,
    units: Arc<Mutex<ConsumerUnits>>,
    directory: PathBuf,
    node: NodeName,
    group: GroupName,
    port: Option<String>,
    secrets: SecretRedactor,
    lock_file: Arc<Mutex<PathBuf>>,
}

impl Hooks {
    pub(crate) fn new(launcher: &Launcher, node: NodeName, state_dir: &Path) -> Self {
        Self {
            output_file: state_dir.join(OUTPUT_FILE),
            config: launcher.config.hooks.clone(),
            activate: launcher.config.activate.clone(),
            check: launcher.config.check.clone(),
            units: Arc::new(Mutex::new(ConsumerUnits::new(launcher.config.activate.as_deref()))),
            directory: launcher.config.unit.directory.clone(),
            node,
            group: launcher.group.clone(),
            port: launcher.port(Audience::Users),
            secrets: launcher.secrets.clone(),
            lock_file: Arc::new(Mutex::new(state_dir.join(LOCK_FILE))),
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
        let command = args
            .and_then(|args| args.split_first())
            .map(|(program, args)| self.command(&hook.to_string(), (program, args), launch));
        let hooks = self.clone();
        let run = async move {
            let Some(command) = command else { return Ok(()) };
            let exit = hooks.run_command(command, hooks.config.timeout).await;
            let result = exit.and_then(|exit| match exit.status.success() {
                true => Ok(()),
                false => Err(exit.describe_redacted(&hooks.secrets)),
            });
            result.map_err(|error| {
                format!("the hook {hook} failed: {error} (its output: journalctl -u baton)")
            })
        };
        run.instrument(tracing::info_span!("hook", name = %hook, group = %self.group))
    }

    /// Runs the activation command, if there is one, for the release that the directory now shows. Then
    /// waits until the consumer works, for a time that grows with the release's `size_bytes`.
    pub(crate) async fn activate(&self, launch: &Launch, size_bytes: u64) -> Result<(), String> {
        let needs_command = self.units.lock().await.prepare().await.map_err(|it| it.to_string())?;
        if let Some(line) = self.activate.as_ref().filter(|_| needs_command) {
            let span = tracing::info_span!("hook", name = "activate", group = %self.group);
            let run = self
                .run_command(self.shell("activate", line, launch), self.config.activation_timeout);
            let exit = run.instrument(span).await.map_err(|it| self.describe_failure(line, &it))?;
            let output = exit.output(&self.secrets);
            let writer = AtomicWriter { access: Some(FileAccess::Private), is_durable: false };
            if let Err(error) = writer.write(&self.output_file, output.as_bytes()) {
                tracing::warn!(%error, "cannot keep the output of the activation");
            }
            if !exit.status.success() {
                let error = format!("{}: {output}", exit.describe_status());
                return Err(self.describe_failure(line, error.trim_end_matches(": ")));
            }
        }
        let load_time =
            LOAD_TIMEOUT_MIN + Duration::from_secs(size_bytes / LOADED_BYTES_PER_SECOND);
        let time_limit = self.config.explicit_timeout.unwrap_or(load_time.min(LOAD_TIMEOUT_MAX));
        let deadline = Instant::now() + time_limit;
        loop {
            let failure = match self.poll_units().await? {
                Some(starting) => Err(starting),
                None => self.run_check(launch).await,
            };
            match failure {
                Err(reason) if Instant::now() >= deadline => {
                    return Err(format!("{reason} (after {time_limit:?})"));
                }
                Err(_) => sleep(CHECK_RETRY_DELAY).await,
                Ok(()) => return Ok(()),
            }
        }
    }

    /// Fails unless the consumer works: the units that the activation command names, and the group's check.
    pub(crate) async fn check_consumer(&self, launch: &Launch) -> Result<(), String> {
        self.poll_units().await?.map_or(Ok(()), Err)?;
        self.run_check(launch).await
    }

    /// Fails for a unit that has failed, and names one that is still starting.
    async fn poll_units(&self) -> Result<Option<String>, String> {
        match self.units.lock().await.poll().await.map_err(|it| it.to_string())? {
            UnitsState::Working => Ok(None),
            UnitsState::Starting(reason) => Ok(Some(reason)),
            UnitsState::Failed(reason) => Err(self.secrets.redact(&reason)),
        }
    }

    async fn run_check(&self, launch: &Launch) -> Result<(), String> {
        let Some(check) = &self.check else { return Ok(()) };
        let result = match check.split_once("://").filter(|_| is_url(check)) {
            Some((scheme, rest)) => {
                let scheme = scheme.to_ascii_lowercase();
                let probe = ReadinessProbe::Http(format!("{scheme}://{rest}"));
                let mut ready =
                    Readiness { timeout: CHECK_TIMEOUT, ..Readiness::with_probe(probe) };
                ready.http_options.has_tls = scheme == "https";
                probe::probe(&ready, &launch.tree, None, &self.secrets)
                    .await
                    .map_err(|it| it.to_string())
            }
            None => match timeout(CHECK_TIMEOUT, command::run(self.shell("check", check, launch)))
                .await
            {
                Ok(Ok(exit)) if exit.status.success() => Ok(()),
                Ok(Ok(exit)) => Err(exit.describe_redacted(&self.secrets)),
                Ok(Err(error)) => Err(error.to_string()),
                Err(_) => Err(format!("killed after {CHECK_TIMEOUT:?}")),
            },
        };
        result.map_err(|error| format!("the check {}", self.describe_failure(check, &error)))
    }

    fn describe_failure(&self, line: &str, error: &str) -> String {
        format!("`{}` failed: {error}", command::truncate_line(&self.secrets.redact(line)))
    }

    fn shell(&self, name: &str, line: &str, launch: &Launch) -> Command {
        self.command(name, ("/bin/sh", &["-c", line].map(str::to_owned)), Some(launch))
    }

    async fn run_command(
        &self,
        mut command: Command,
        time_limit: Duration,
    ) -> Result<command::CommandExit, String> {
        let lock_file = self.lock_file.lock().await;
        let lock_error = |error| format!("{}: {error}", lock_file.display());
        // The command inherits the lock as its empty input, and so holds it if the daemon ends.
        command.stdin(lock_after_orphan(&lock_file, time_limit).await.map_err(lock_error)?);
        let program = command.as_std().get_program().display().to_string();
        let started_at = SystemTime::now();
        let result = command::run_hook(command, time_limit, &self.secrets).await;
        // A program that the command has started for good may still hold the lock.
        std::fs::remove_file(&*lock_file).map_err(lock_error)?;
        let error = match result {
            Ok(Some(exit)) if exit.status.success() => {
                tracing::info!("succeeded");
                return Ok(exit);
            }
            Ok(Some(exit)) => {
                let exit = exit.with_unit_output(started_at).await;
                let (error, output) = (exit.describe_status(), exit.output(&self.secrets));
                tracing::warn!(error, output, "failed");
                return Ok(exit);
            }
            Ok(None) => format!("killed after {time_limit:?}"),
            Err(error) => format!("{program}: {error}"),
        };
        tracing::warn!(error, "failed");
        Err(error)
    }

    fn command(
        &self,
        name: &str,
        (program, arguments): (&str, &[String]),
        launch: Option<&Launch>,
    ) -> Command {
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
        command
    }
}

/// Returns a new locked file at `path`. First waits, for at most `time_limit`, for a command that
/// an earlier daemon has left running. It could otherwise undo the effect of a later one.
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
    FileAccess::Private.ensure_directory(path.with_file_name(""))?;
    FileAccess::Private.create_new_file(path)?;
    let file = File::open(path)?;
    file.lock().map(|()| file)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a script as a hook. Its background job prints once the file `go` exists, and then makes
    /// the file `alive`.
    fn hook_with_background_job(directory: &Path, rest: &str) -> Command {
        let job = "for _ in $(seq 600); do [ -e go ] && break; sleep 0.1; done; echo a; echo b >&2; >alive";
        let mut command = Command::new("sh");
        command
            .args(["-c", &format!("exec 3<&0; ({job}) & echo $! >pid; {rest}")])
            .current_dir(directory);
        command
    }

    async fn wait_for(condition: impl Fn() -> bool) {
        let deadline = Instant::now() + Duration::from_secs(60);
        while !condition() {
            assert!(Instant::now() < deadline);
            sleep(Duration::from_millis(20)).await;
        }
    }

    #[tokio::test]
    async fn background_job_outlives_its_hook_and_can_still_print() {
        let (directory, secrets) = (tempfile::tempdir().unwrap(), SecretRedactor::default());
        let hook = hook_with_background_job(directory.path(), "echo cause >&2; exit 3");
        let exit = command::run_hook(hook, Duration::from_secs(60), &secrets).await;
        assert_eq!(exit.unwrap().unwrap().to_string(), "exit code 3: cause");
        std::fs::write(directory.path().join("go"), "").unwrap();
        wait_for(|| directory.path().join("alive").exists()).await;
    }

    #[tokio::test]
    async fn hook_outlives_the_daemon_that_waits_for_it() {
        let (directory, secrets) = (tempfile::tempdir().unwrap(), SecretRedactor::default());
        let hook = hook_with_background_job(directory.path(), "wait; echo c; >ended");
        tokio::select! {
            _ = command::run_hook(hook, Duration::from_secs(60), &secrets) => panic!("it has ended"),
            () = wait_for(|| directory.path().join("pid").exists()) => {}
        }
        std::fs::write(directory.path().join("go"), "").unwrap();
        wait_for(|| directory.path().join("ended").exists()).await;
    }

    #[tokio::test]
    async fn timeout_kills_the_background_job_too() {
        let (directory, secrets) = (tempfile::tempdir().unwrap(), SecretRedactor::default());
        let path = directory.path().join("lock");
        let mut hook = hook_with_background_job(directory.path(), "wait");
        // Each process of the hook holds this lock until it ends.
        hook.stdin(lock_after_orphan(&path, Duration::ZERO).await.unwrap());
        let exit = command::run_hook(hook, Duration::from_millis(300), &secrets).await;
        assert!(exit.unwrap().is_none());
        wait_for(|| File::open(&path).unwrap().try_lock().is_ok()).await;
        assert!(!directory.path().join("alive").exists());
    }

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
