//! Command of a laptop on a server: the same program runs there with the same words, and a variable tells it so.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, IsTerminal as _};
use std::os::fd::AsFd as _;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Child, ExitStatus};
use std::sync::OnceLock;

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::fix::ShellContext;
use baton_base::id::{ChunkHash, ServiceName};
use baton_source::definition::service_of;
use baton_source::git::Repository;
use rustix::process::{Pid, Signal, getpid, kill_process};

use crate::ssh::shell::{forward_output, quote_os_str};
use crate::ssh::{Input, SshSession, shell_quote};
use crate::terminal::signals::{Signals, output_closed};

/// Variable that is set for a relayed command. Its value is the id of an upload, which stands for the files that the command names.
const RELAYED_VARIABLE: &str = "BATON_RELAYED";

/// Variable with the service that a relayed command is about, by which the server finds the group.
const SERVICE_VARIABLE: &str = "BATON_RELAYED_SERVICE";

/// Variable with the [`ShellContext`] of a relayed command, as JSON.
const SHELL_CONTEXT_VARIABLE: &str = "BATON_RELAYED_READER";

static SHELL_CONTEXT: OnceLock<ShellContext> = OnceLock::new();

/// Returns the place of the person who has typed this command.
pub fn shell_context() -> &'static ShellContext {
    SHELL_CONTEXT.get_or_init(|| {
        std::env::var(SHELL_CONTEXT_VARIABLE)
            .ok()
            .and_then(|text| serde_json::from_str(&text).ok())
            .unwrap_or_default()
    })
}

/// Says that the person is at this laptop.
pub fn set_shell_context(context: ShellContext) {
    SHELL_CONTEXT.get_or_init(|| context);
}

/// Command to run on a server.
pub struct RelayedCommand {
    args: Vec<OsString>,
    pub(super) upload: Option<ChunkHash>,
    pub(super) service: Option<ServiceName>,
    input: RelayInput,
}

/// Standard input of a relayed command.
#[derive(Debug)]
pub enum RelayInput {
    /// Nothing but a terminal.
    Empty,
    /// Input of this process.
    Inherit,
    /// Input of this process, for a secret. A person is asked for it, and the terminal does not show it.
    Secret,
    File(File),
    Text(String),
}

impl RelayedCommand {
    pub fn new(args: impl IntoIterator<Item: Into<OsString>>) -> Self {
        Self {
            args: args.into_iter().map(Into::into).collect(),
            upload: None,
            service: project_service(),
            input: RelayInput::Empty,
        }
    }

    /// Returns the command that a person has typed.
    pub fn from_command_line() -> Result<Self, CommandError> {
        let args = command_line_args()?;
        // `sudo` would write the password into the server's log before baton there could refuse it.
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

    /// Returns that command for the files of an upload. This machine has fetched them, so the server needs no credentials.
    pub fn for_upload(upload: ChunkHash) -> Result<Self, CommandError> {
        let args = command_line_args()?.into_iter().map(|it| Repository::without_credentials(&it));
        Ok(Self { upload: Some(upload), ..Self::new(args) })
    }

    /// Returns the command without a word.
    pub fn without_arg(mut self, arg: &str) -> Self {
        self.args.retain(|it| it != arg);
        self
    }

    /// Returns the command with another value for an option that it has.
    pub fn with_option(mut self, option: &str, value: Option<&str>) -> Self {
        let is_option = |arg: &OsString| arg.to_string_lossy().split('=').next() == Some(option);
        if let Some((at, value)) = self.args.iter().position(is_option).zip(value) {
            let taken = if self.args.get(at).is_some_and(|it| it == option) { 2 } else { 1 };
            self.args
                .splice(at..self.args.len().min(at + taken), [format!("{option}={value}").into()]);
        }
        self
    }

    /// Returns the command with a further option, if there is one.
    pub fn with_extra_option(mut self, option: Option<String>) -> Self {
        let end = self.args.iter().position(|arg| arg == "--").unwrap_or(self.args.len());
        self.args.splice(end..end, option.map(Into::into));
        self
    }

    pub fn with_input(self, input: RelayInput) -> Self {
        Self { input, ..self }
    }

    /// Returns the shell's words for the command.
    pub fn shell_command(&self) -> String {
        let args = String::from_iter(self.args.iter().map(|it| format!(" {}", quote_os_str(it))));
        format!(
            "env {SHELL_CONTEXT_VARIABLE}={} {SERVICE_VARIABLE}={} {RELAYED_VARIABLE}={} baton{args}",
            shell_quote(&serde_json::to_string(shell_context()).unwrap_or_default()),
            shell_quote(self.service.as_ref().map_or("", ServiceName::as_str)),
            self.upload.map(|it| it.to_string()).unwrap_or_default()
        )
    }

    /// Runs the command with the output of this process, and returns how it has ended.
    pub async fn status(self, server: &SshSession) -> Result<ExitStatus, CommandError> {
        let (script, stdin_is_terminal) =
            (format!("exec {}", self.shell_command()), io::stdin().is_terminal());
        let at_terminal =
            stdin_is_terminal && io::stdout().is_terminal() && io::stderr().is_terminal();
        let text;
        let input = match self.input {
            RelayInput::Empty if at_terminal && !server.would_prompt_again() => None,
            RelayInput::Inherit if at_terminal => None,
            RelayInput::Secret if stdin_is_terminal => None,
            RelayInput::Inherit | RelayInput::Secret => Some(Input::File(
                io::stdin().as_fd().try_clone_to_owned().map_err(CommandError::error)?.into(),
            )),
            RelayInput::Empty => Some(Input::Empty),
            RelayInput::File(file) => Some(Input::File(file)),
            RelayInput::Text(given) => {
                text = given;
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

/// Time in which this process notices a signal.
const SIGNAL_DELAY_MAX: std::time::Duration = std::time::Duration::from_millis(100);

/// Passes on the output of a command on a server, and waits for its end. A signal ends `ssh`, and the end of the connection then ends the command.
pub async fn wait(server: &SshSession, child: Child) -> Result<ExitStatus, CommandError> {
    let (mut signals, ssh) = (Signals::catch()?, Pid::from_child(&child));
    let status = tokio::select! {
        biased;
        signal = signals.next() => {
            let _ = kill_process(ssh, Signal::TERM);
            return Ok(ExitStatus::from_raw(signal.as_raw()));
        }
        result = tokio::task::spawn_blocking(move || forward_output(child, &mut io::stdout(), &mut io::stderr())) => result.map_err(CommandError::error)?.map_err(CommandError::error)?,
    };
    // Ctrl-C reaches `ssh`, too, which may end before the signal is noticed here.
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

/// Removes the options that name the server. An older baton there would not know them.
fn strip_laptop_options(args: Vec<String>) -> Vec<String> {
    let (mut args, mut kept) = (args.into_iter(), Vec::new());
    while let Some(arg) = args.next() {
        match arg.as_str() {
            "--ssh" | "--mesh" => drop(args.next()),
            "--" => kept.extend([arg].into_iter().chain(&mut args)),
            _ if arg.starts_with("--ssh=") || arg.starts_with("--mesh=") => {}
            _ => kept.push(arg),
        }
    }
    kept
}

/// Returns the upload that stands for the files of this command.
pub fn upload_id() -> Option<ChunkHash> {
    std::env::var(RELAYED_VARIABLE).ok()?.parse().ok()
}

/// Returns whether this command runs for a laptop.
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

/// Ends a relayed command with its connection. Only for one at a terminal does the system do that.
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
