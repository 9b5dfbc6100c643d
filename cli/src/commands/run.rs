//! `baton run`: runs a command in the environment of a service.

use std::ffi::OsString;
use std::io::IsTerminal as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};

use baton_api::exit::{CommandError, shell_exit_code};
use baton_api::systemctl::escape_dollars;
use baton_service::environment::ServiceEnvironment;

use crate::laptop::Laptop;
use crate::laptop::relay::{RelayInput, RelayedCommand};
use crate::options::global::GlobalOptions;
use crate::options::group::GroupOption;
use crate::ssh::{SshSession, parse_destination};
use crate::terminal::signals::{Signals, output_closed};

/// Wraps the command in a shell, which looks it up in the release directory or in `PATH`. The shell
/// stays as the parent process, because systemd counts termination by some signals as success.
const SHELL_WRAPPER: [&str; 4] =
    ["/bin/sh", "-c", r#"trap : INT QUIT; (exec "$@"); exit $?"#, "sh"];

/// Run a command as a service would run: with its user, files, settings and secrets.
///
///   baton run -g web -- ./manage.py shell
///
///   baton run -g web --server web2 -- ./manage.py check
///
/// The command sees the release that is installed on the server. The exit code is that of the command, or 128 and the
/// signal's number if a signal ended it.
#[derive(Debug, clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    group: GroupOption,
    /// Run the command on this server, over ssh with your own keys.
    #[arg(long = "server", value_name = "[USER@]SERVER", value_parser = parse_destination)]
    on: Option<String>,
    /// In a container, start the command itself, and not the image's entry point with the command as its arguments.
    #[arg(long)]
    bypass_entrypoint: bool,
    /// Command to run, with its arguments.
    #[arg(required = true, last = true)]
    command: Vec<OsString>,
}

impl Arguments {
    /// Returns whether `--server` was given.
    pub fn names_server(&self) -> bool {
        self.on.is_some()
    }
}

/// Runs the command, and returns its exit code.
pub async fn run(globals: &GlobalOptions, arguments: Arguments) -> Result<ExitCode, CommandError> {
    let Arguments { group, on, bypass_entrypoint, command } = arguments;
    if let Some(laptop) = &globals.laptop {
        let server = match on {
            Some(host) => SshSession::open(laptop.login_for(&host))?,
            None => connect_to_group(laptop, group.clone()).await?,
        };
        return run_on_server(&server, group, bypass_entrypoint, command).await;
    }
    if let Some(host) = on {
        return run_on_server(
            &SshSession::connect_unattended(host.as_str())?,
            group,
            bypass_entrypoint,
            command,
        )
        .await;
    }
    let group = group.resolve_own_deployed(&globals.client()).await?;
    match globals.client().environment(&group).await? {
        ServiceEnvironment::Systemd { unit, settings } => {
            run_in_unit(
                &unit,
                &settings,
                &[SHELL_WRAPPER.map(OsString::from).into(), command].concat(),
            )
            .await
        }
        ServiceEnvironment::Container { unit, settings, client, image } => {
            let stdin_flags = if has_terminal() { "-it" } else { "-i" };
            let bypass = bypass_entrypoint.then(|| "--entrypoint=".to_owned());
            let args = client.into_iter().chain(bypass).chain([stdin_flags.to_owned(), image]);
            let args = args.map(OsString::from);
            run_in_unit(&unit, &settings, &args.chain(command).collect::<Vec<_>>()).await
        }
        ServiceEnvironment::Shim { directory, mut variables, secrets_file } => {
            if let Some(file) = secrets_file {
                let text = std::fs::read(&file)
                    .map_err(|error| CommandError::error(format!("{}: {error}", file.display())))?;
                variables.append(&mut serde_json::from_slice(&text).map_err(CommandError::error)?);
            }
            let mut process = Command::new(SHELL_WRAPPER[0]);
            process.args(&SHELL_WRAPPER[1..]).args(command).current_dir(directory).envs(variables);
            Err(cannot_run(&process.exec()))
        }
    }
}

/// Logs in to a server of the group. Prefers the server that the laptop normally relays its
/// commands to.
async fn connect_to_group(laptop: &Laptop, group: GroupOption) -> Result<SshSession, CommandError> {
    let entry_server = laptop.connect(crate::ssh::Purpose::Api)?;
    let client = entry_server.client();
    let (status, mut nodes) = tokio::try_join!(client.status(), client.nodes())?;
    let group = group.select_deployed(&status.groups)?;
    nodes.retain(|node| node.groups.iter().any(|name| name == group.as_str()));
    match nodes.iter().find(|it| it.connected).filter(|_| nodes.iter().all(|it| it.id != status.id))
    {
        Some(member) => SshSession::open(laptop.login_for(&member.name)),
        None => Ok(entry_server),
    }
}

async fn run_in_unit(
    unit: &str,
    settings: &[String],
    command: &[OsString],
) -> Result<ExitCode, CommandError> {
    let mut systemd_run = systemd_run_command(unit, settings, command);
    if has_terminal() {
        Err(cannot_run(&systemd_run.exec()))
    } else {
        supervise(systemd_run, unit).await
    }
}

/// Builds the `systemd-run` command that runs `command` in a transient unit.
fn systemd_run_command(unit: &str, settings: &[String], command: &[OsString]) -> Command {
    let mut systemd_run = Command::new("systemd-run");
    systemd_run.args(["--quiet", "--wait", "--collect", "--service-type=exec"]);
    systemd_run.arg(if has_terminal() { "--pty" } else { "--pipe" }).arg(format!("--unit={unit}"));
    settings.iter().for_each(|setting| _ = systemd_run.args(["-p", setting]));
    let args = command.iter().map(|arg| escape_dollars(&arg.to_string_lossy()));
    systemd_run.arg("--").args(args);
    systemd_run
}

/// Runs a command without a terminal, and waits for it. Stops its unit if this process is
/// interrupted or its output is closed, for example after a lost connection.
async fn supervise(systemd_run: Command, unit: &str) -> Result<ExitCode, CommandError> {
    let mut signals = Signals::catch()?;
    let mut child = tokio::process::Command::from(systemd_run)
        // Ctrl-C reaches only this process, which then stops the unit.
        .process_group(0)
        .spawn()
        .map_err(|it| cannot_run(&it))?;
    tokio::select! {
        ended = child.wait() => return ended.map(shell_exit_code).map_err(CommandError::error),
        _ = signals.next() => {}
        () = output_closed() => {}
    }
    let stopped = tokio::process::Command::new("systemctl").args(["stop", unit]).status().await;
    stopped.map_err(CommandError::error)?;
    child.wait().await.map(shell_exit_code).map_err(CommandError::error)
}

fn cannot_run(error: &std::io::Error) -> CommandError {
    CommandError::error(format!("the command cannot be run: {error}"))
}

/// Runs the command on another server, with the input of this process.
async fn run_on_server(
    server: &SshSession,
    group: GroupOption,
    bypass_entrypoint: bool,
    command: Vec<OsString>,
) -> Result<ExitCode, CommandError> {
    let args = ["run".to_owned()]
        .into_iter()
        .chain(group.group.map(|it| format!("--group={it}")))
        .chain(bypass_entrypoint.then(|| "--bypass-entrypoint".to_owned()))
        .chain(["--".to_owned()]);
    RelayedCommand::new(args.map(OsString::from).chain(command))
        .with_input(RelayInput::Inherit)
        .status(server)
        .await
        .map(shell_exit_code)
}

fn has_terminal() -> bool {
    std::io::stdin().is_terminal() && std::io::stdout().is_terminal()
}
