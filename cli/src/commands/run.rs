//! `baton run`: runs a command in the environment of a service.

use std::ffi::OsString;
use std::io::IsTerminal as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};
use std::time::Duration;

use baton_node::exit::{Failed, code_of};
use baton_node::host::systemctl::escaped;
use baton_node::service::environment::ServiceEnvironment;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::time::sleep;

use crate::context::Shared;
use crate::group_option::GroupOption;
use crate::signals::Signals;
use crate::ssh::{Remote, destination, quoted};

/// Passes the command on to a shell, which finds it in the directory of the release or in the search path. The shell stays,
/// because systemd counts some signals as success.
const SHELL: [&str; 4] = ["/bin/sh", "-c", r#"trap : INT QUIT; (exec "$@"); exit $?"#, "sh"];

/// Interval at which the readers of the output are looked for.
const LOOK_EVERY: Duration = Duration::from_secs(1);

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
    #[arg(long = "server", aliases = ["on", "node"], value_name = "[USER@]SERVER", value_parser = destination)]
    on: Option<String>,
    /// Command to run, with its arguments.
    #[arg(required = true, last = true)]
    command: Vec<OsString>,
}

/// Runs the command, and returns its exit code.
///
/// # Errors
/// The command cannot be run.
pub async fn run(shared: &Shared, arguments: Arguments) -> Result<ExitCode, Failed> {
    let Arguments { group, on, command } = arguments;
    if let Some(host) = on {
        let words: Vec<_> = command.iter().map(|word| quoted(&word.to_string_lossy())).collect();
        let script = format!("exec baton run{} -- {}", group.as_option(), words.join(" "));
        return Err(Remote::connect(host.as_str())?.hand_over(&script, has_terminal()));
    }
    let group = group.resolve(&shared.client()).await?;
    match shared.client().environment(&group).await? {
        ServiceEnvironment::Systemd { unit, settings } => {
            run_in_unit(&unit, &settings, &[SHELL.map(OsString::from).into(), command].concat())
                .await
        }
        ServiceEnvironment::Container { unit, settings, client, image } => {
            let input = if has_terminal() { "-it" } else { "-i" };
            let words = client.into_iter().chain([input.to_owned(), image]).map(OsString::from);
            run_in_unit(&unit, &settings, &words.chain(command).collect::<Vec<_>>()).await
        }
        ServiceEnvironment::Shim { directory, mut variables, secrets_file } => {
            if let Some(file) = secrets_file {
                let text = std::fs::read(&file)
                    .map_err(|error| Failed::error(format!("{}: {error}", file.display())))?;
                variables.append(&mut serde_json::from_slice(&text).map_err(Failed::error)?);
            }
            let mut run = Command::new(SHELL[0]);
            run.args(&SHELL[1..]).args(command).current_dir(directory).envs(variables);
            Err(cannot_run(&run.exec()))
        }
    }
}

async fn run_in_unit(
    unit: &str,
    settings: &[String],
    command: &[OsString],
) -> Result<ExitCode, Failed> {
    let mut run = in_unit(unit, settings, command);
    if has_terminal() { Err(cannot_run(&run.exec())) } else { follow(run, unit).await }
}

/// Returns the call of `systemd-run` that runs a command in a unit of its own.
fn in_unit(unit: &str, settings: &[String], command: &[OsString]) -> Command {
    let mut run = Command::new("systemd-run");
    run.args(["--quiet", "--wait", "--collect", "--service-type=exec"]);
    run.arg(if has_terminal() { "--pty" } else { "--pipe" }).arg(format!("--unit={unit}"));
    settings.iter().for_each(|setting| _ = run.args(["-p", setting]));
    let words = command.iter().map(|word| escaped(&word.to_string_lossy()));
    run.arg("--").args(words);
    run
}

/// Waits for the end of a command without a terminal. Stops it if this process is interrupted, or if nobody reads its
/// output any more, as after a lost connection.
async fn follow(run: Command, unit: &str) -> Result<ExitCode, Failed> {
    let mut signals = Signals::catch()?;
    let mut running = tokio::process::Command::from(run)
        // Ctrl-C reaches only this process, which then stops the unit.
        .process_group(0)
        .spawn()
        .map_err(|it| cannot_run(&it))?;
    tokio::select! {
        ended = running.wait() => return ended.map(code_of).map_err(Failed::error),
        _ = signals.next() => {}
        () = unheard() => {}
    }
    let stopped = tokio::process::Command::new("systemctl").args(["stop", unit]).status().await;
    stopped.map_err(Failed::error)?;
    running.wait().await.map(code_of).map_err(Failed::error)
}

/// Waits until neither the output nor the errors of this process have a reader.
async fn unheard() {
    loop {
        sleep(LOOK_EVERY).await;
        let (output, errors) = (std::io::stdout(), std::io::stderr());
        let mut ends = [&output as &dyn std::os::fd::AsFd, &errors]
            .map(|end| PollFd::from_borrowed_fd(end.as_fd(), PollFlags::empty()));
        let polled = poll(&mut ends, Some(&Timespec::default()));
        let is_closed =
            |end: &PollFd<'_>| end.revents().intersects(PollFlags::ERR | PollFlags::HUP);
        if polled.is_ok() && ends.iter().all(is_closed) {
            return;
        }
    }
}

fn cannot_run(error: &std::io::Error) -> Failed {
    Failed::error(format!("the command cannot be run: {error}"))
}

fn has_terminal() -> bool {
    std::io::stdin().is_terminal() && std::io::stdout().is_terminal()
}
