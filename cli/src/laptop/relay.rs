//! Runs a command that acts on one machine on that machine, over ssh. This module has the code for
//! both sides.

use std::ffi::OsString;
use std::io::{self, IsTerminal as _};
use std::os::fd::AsFd as _;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Child, ExitStatus};
use std::time::Duration;

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::shell::CONTEXT_VARIABLE;
use baton_source::git::Repository;
use rustix::process::{Pid, Signal, getpid, kill_process};

use crate::ssh::shell::forward_output;
use crate::ssh::{Input, SshSession};
use crate::terminal::signals::{Signals, output_closed};

/// Command to run on a server.
pub struct RelayedCommand {
    args: Vec<OsString>,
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
}

impl RelayedCommand {
    pub fn new(args: impl IntoIterator<Item: Into<OsString>>) -> Self {
        Self { args: args.into_iter().map(Into::into).collect(), input: RelayInput::Empty }
    }

    /// Returns the command that the user typed. Fails if it contains a repository URL with a
    /// password.
    pub fn from_command_line() -> Result<Self, CommandError> {
        let args: Result<Vec<_>, _> =
            std::env::args_os().skip(1).map(|it| it.into_string()).collect();
        let args = args
            .map(strip_laptop_options)
            .map_err(|arg| CommandError::refused(format!("{arg:?} is not text in UTF-8")))?;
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

    pub fn with_input(self, input: RelayInput) -> Self {
        Self { input, ..self }
    }

    /// Returns the quoted command line for the server's shell, with the context of this machine's shell.
    pub fn shell_command(&self) -> String {
        crate::ssh::shell::baton_command(&self.args)
    }

    /// Runs the command on `server`, forwards its output, and returns its exit status.
    pub async fn status(self, server: &SshSession) -> Result<ExitStatus, CommandError> {
        let (script, stdin_is_terminal) =
            (format!("exec {}", self.shell_command()), io::stdin().is_terminal());
        let at_terminal =
            stdin_is_terminal && io::stdout().is_terminal() && io::stderr().is_terminal();
        // `None` runs the command on a remote terminal.
        let input = match self.input {
            RelayInput::Empty if at_terminal && !server.would_prompt_again() => None,
            RelayInput::Inherit if at_terminal => None,
            RelayInput::Secret if stdin_is_terminal => None,
            RelayInput::Inherit | RelayInput::Secret => Some(Input::File(
                io::stdin().as_fd().try_clone_to_owned().map_err(CommandError::error)?.into(),
            )),
            RelayInput::Empty => Some(Input::Empty),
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
async fn wait(server: &SshSession, child: Child) -> Result<ExitStatus, CommandError> {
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

/// Returns whether another machine has started this command.
pub fn is_relayed() -> bool {
    std::env::var_os(CONTEXT_VARIABLE).is_some()
}

/// Refuses the command of a laptop with 0.7, whose arguments name that laptop's files.
pub fn reject_outdated_laptop() -> Result<(), CommandError> {
    match std::env::var_os("BATON_RELAYED") {
        Some(_) => Err(CommandError::refused(format!(
            "the servers have baton {}, and your machine has an older one. Install the new one \
             there. Until then, type the command on a server",
            env!("CARGO_PKG_VERSION")
        ))),
        None => Ok(()),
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
