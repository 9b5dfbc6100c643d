//! Relays a command from a laptop to a server: the server's `baton` runs over ssh with the same
//! arguments. Environment variables tell it that the command is relayed. This module has the code
//! for both sides.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, IsTerminal as _, Read as _};
use std::os::fd::AsFd as _;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Child, ExitStatus};
use std::time::Duration;

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::shell::{self, CONTEXT_VARIABLE};
use baton_base::id::{ChunkHash, ServiceName};
use baton_source::definition::service_of;
use baton_source::download::FileUrl;
use baton_source::git::Repository;
use rustix::process::{Pid, Signal, getpid, kill_process};

use crate::ssh::shell::{forward_output, quote_os_str};
use crate::ssh::{Input, SshSession, shell_quote};
use crate::terminal::signals::{Signals, output_closed};

/// Set for every relayed command. Its value is empty, or the id of the upload that holds the files
/// that the command names.
const RELAYED_VARIABLE: &str = "BATON_RELAYED";

/// Holds the service of the laptop's project, by which the server finds the group.
const SERVICE_VARIABLE: &str = "BATON_RELAYED_SERVICE";

/// Holds the milliseconds that the laptop has spent on a deployment before it was relayed.
const UPLOAD_TIME_VARIABLE: &str = "BATON_RELAYED_AFTER_MS";

/// Linux allows no longer argument.
const URL_BYTES_MAX: u64 = 128 * 1024;

/// Command to run on a server.
pub struct RelayedCommand {
    args: Vec<OsString>,
    pub upload: Option<ChunkHash>,
    pub upload_time: Option<Duration>,
    pub service: Option<ServiceName>,
    input: RelayInput,
}

/// Standard input of a relayed command.
#[derive(Debug)]
pub enum RelayInput {
    /// No input, except that a terminal is passed through.
    Empty,
    /// The standard input of this process.
    Inherit,
    /// The standard input of this process, for a secret. On a terminal, the user is prompted and
    /// the input is not echoed.
    Secret,
    File(File),
    Text(String),
}

impl RelayedCommand {
    pub fn new(args: impl IntoIterator<Item: Into<OsString>>) -> Self {
        Self {
            args: args.into_iter().map(Into::into).collect(),
            upload: None,
            upload_time: None,
            service: project_service(),
            input: RelayInput::Empty,
        }
    }

    /// Returns the command that the user typed. Fails if it contains a repository URL with a
    /// password.
    pub fn from_command_line() -> Result<Self, CommandError> {
        let args = command_line_args()?;
        // `sudo` would write the password to the server's log before the server's baton could
        // reject it.
        if let Some(repository) = args
            .iter()
            .take_while(|it| *it != "--")
            .filter_map(|it| Repository::parse(it))
            .find(Repository::has_password)
        {
            return Err(CommandError::refused(format!(
                "the address of {repository} has a password, which other users and the log of the server would see. Use \
                 --github-token-file, or an ssh key of that server"
            )));
        }
        Ok(Self::new(args))
    }

    /// Returns the user's command for uploaded files. Repository credentials are removed: this
    /// machine has fetched the files, so the server needs none.
    pub fn for_upload(upload: ChunkHash) -> Result<Self, CommandError> {
        let args = command_line_args()?.into_iter().map(|it| Repository::without_credentials(&it));
        Ok(Self { upload: Some(upload), ..Self::new(args) })
    }

    /// Returns the user's command for a file that the server downloads. The whole URL travels as its input,
    /// because `sudo` writes the arguments to the server's log.
    pub fn for_download(url: &FileUrl) -> Result<Self, CommandError> {
        let hide = |arg: String| match FileUrl::parse(&arg) {
            Some(Ok(url)) => url.to_string(),
            _ => arg,
        };
        let command = Self::new(command_line_args()?.into_iter().map(hide));
        Ok(command.with_input(RelayInput::Text(url.expose().to_owned())))
    }

    pub fn with_input(self, input: RelayInput) -> Self {
        Self { input, ..self }
    }

    /// Returns the quoted command line for the server's shell, with its environment variables.
    pub fn shell_command(&self) -> String {
        let args = String::from_iter(self.args.iter().map(|it| format!(" {}", quote_os_str(it))));
        let time = self.upload_time.map(|it| format!("{UPLOAD_TIME_VARIABLE}={} ", it.as_millis()));
        let time = time.unwrap_or_default();
        format!(
            "env {time}{CONTEXT_VARIABLE}={} {SERVICE_VARIABLE}={} {RELAYED_VARIABLE}={} baton{args}",
            shell_quote(&serde_json::to_string(shell::context()).unwrap_or_default()),
            shell_quote(self.service.as_ref().map_or("", ServiceName::as_str)),
            self.upload.map(|it| it.to_string()).unwrap_or_default()
        )
    }

    /// Runs the command on `server`, forwards its output, and returns its exit status.
    pub async fn status(self, server: &SshSession) -> Result<ExitStatus, CommandError> {
        let (script, stdin_is_terminal) =
            (format!("exec {}", self.shell_command()), io::stdin().is_terminal());
        let at_terminal =
            stdin_is_terminal && io::stdout().is_terminal() && io::stderr().is_terminal();
        let text;
        // `None` runs the command on a remote terminal.
        let input = match self.input {
            RelayInput::Empty if at_terminal && !server.would_prompt_again() => None,
            RelayInput::Inherit if at_terminal => None,
            RelayInput::Secret if stdin_is_terminal => None,
            RelayInput::Inherit | RelayInput::Secret => Some(Input::File(
                io::stdin().as_fd().try_clone_to_owned().map_err(CommandError::error)?.into(),
            )),
            RelayInput::Empty => Some(Input::Empty),
            RelayInput::File(file) => Some(Input::File(file)),
            RelayInput::Text(content) => {
                text = content;
                Some(Input::Text(&text))
            }
        };
        let child = match input {
            Some(input) => server.start(&script, input)?,
            None => server.start_on_terminal(&script)?,
        };
        wait(server, child).await
    }

    /// Like [`Self::status`], for a command whose exit codes are those of baton.
    pub async fn run(self, server: &SshSession) -> CommandResult {
        self.status(server).await.map(Exit::from_status)
    }
}

/// Maximum time until this process notices a signal.
const SIGNAL_DELAY_MAX: Duration = Duration::from_millis(100);

/// Forwards the output of a remote command, and waits for it to exit. A signal kills `ssh`, and the
/// closed connection then stops the remote command.
pub async fn wait(server: &SshSession, child: Child) -> Result<ExitStatus, CommandError> {
    let (mut signals, ssh_pid) = (Signals::catch()?, Pid::from_child(&child));
    let status = tokio::select! {
        biased;
        signal = signals.next() => {
            let _ = kill_process(ssh_pid, Signal::TERM);
            return Ok(ExitStatus::from_raw(signal.as_raw()));
        }
        result = tokio::task::spawn_blocking(move || forward_output(child, &mut io::stdout(), &mut io::stderr())) => result.map_err(CommandError::error)?.map_err(CommandError::error)?,
    };
    // Ctrl-C also reaches `ssh`, which may exit before this process notices the signal.
    if status.code() == Some(crate::ssh::CONNECTION_FAILED_CODE)
        && let Ok(signal) = tokio::time::timeout(SIGNAL_DELAY_MAX, signals.next()).await
    {
        return Ok(ExitStatus::from_raw(signal.as_raw()));
    }
    server.check_connection(status).map(|()| status)
}

fn command_line_args() -> Result<Vec<String>, CommandError> {
    let args: Result<Vec<_>, _> = std::env::args_os().skip(1).map(|it| it.into_string()).collect();
    args.map(strip_laptop_options)
        .map_err(|arg| CommandError::refused(format!("{arg:?} is not text in UTF-8")))
}

/// Removes `--ssh` and `--mesh`.
fn strip_laptop_options(args: Vec<String>) -> Vec<String> {
    let (mut args, mut kept_args) = (args.into_iter(), Vec::new());
    while let Some(arg) = args.next() {
        match arg.as_str() {
            "--ssh" | "--mesh" => drop(args.next()),
            "--" => kept_args.extend([arg].into_iter().chain(&mut args)),
            _ if arg.starts_with("--ssh=") || arg.starts_with("--mesh=") => {}
            _ => kept_args.push(arg),
        }
    }
    kept_args
}

/// Returns the id of the upload that holds this command's files, if a laptop has sent any.
pub fn upload_id() -> Option<ChunkHash> {
    std::env::var(RELAYED_VARIABLE).ok()?.parse().ok()
}

/// Returns how long the laptop has taken to send this command's files.
pub fn upload_time() -> Option<Duration> {
    std::env::var(UPLOAD_TIME_VARIABLE).ok()?.parse().ok().map(Duration::from_millis)
}

/// Returns the source that a command names, or the whole URL that [`RelayedCommand::for_download`] has sent.
pub fn whole_source(argument: &str) -> Result<String, CommandError> {
    match is_relayed() && FileUrl::parse(argument).is_some() {
        true => io::read_to_string(io::stdin().take(URL_BYTES_MAX)).map_err(CommandError::error),
        false => Ok(argument.to_owned()),
    }
}

/// Returns whether a laptop has relayed this command.
pub fn is_relayed() -> bool {
    std::env::var(RELAYED_VARIABLE).is_ok()
}

/// Returns the service of the project in which this command was typed.
pub fn project_service() -> Option<ServiceName> {
    match is_relayed() {
        true => std::env::var(SERVICE_VARIABLE).ok()?.parse().ok(),
        false => std::env::current_dir().ok()?.ancestors().find_map(service_of),
    }
}

/// Sends SIGHUP to this relayed command when its ssh connection closes. The system does that only
/// for a command that has a terminal.
pub async fn exit_on_disconnect() {
    if is_relayed() && !io::stdout().is_terminal() {
        output_closed().await;
        let _ = kill_process(getpid(), Signal::HUP);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ssh_option_is_removed_only_before_double_dash() {
        let args =
            "--ssh a run --ssh=b -g web -- git --ssh c".split(' ').map(str::to_owned).collect();
        assert_eq!(strip_laptop_options(args).join(" "), "run -g web -- git --ssh c");
    }
}
