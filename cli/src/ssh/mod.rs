//! Runs commands on other servers through the caller's own `ssh`, with the caller's keys, agent and configuration.

mod connection;
pub mod login;
mod progress;
pub mod setup;
pub mod shell;
pub mod steps;
mod sudo;

use std::fs::File;
use std::io::{self, Cursor, Read};
use std::net::SocketAddr;
use std::process::{Child, Command, ExitStatus, Output, Stdio};

use baton_api::exit::{CommandError, Exit};
use baton_host::kernel::CAN_SERVE;
use connection::SshMaster;
use login::Login;
use serde::de::DeserializeOwned;
use sudo::RootAccess;

/// Options that keep `ssh` from asking questions, and from trusting an unknown server.
const BATCH_OPTIONS: [&str; 2] = ["-oBatchMode=yes", "-oStrictHostKeyChecking=yes"];

/// Options that keep `ssh` from waiting for ever, from running a command of the user's configuration instead, and from taking the `~` at
/// the beginning of a secret for a key of its own.
const COMMON_OPTIONS: [&str; 5] = [
    "-oEscapeChar=none",
    "-oConnectTimeout=10",
    "-oServerAliveInterval=10",
    "-oServerAliveCountMax=3",
    "-oRemoteCommand=none",
];

/// Exit code of `ssh` if the connection has failed. All others are those of the remote command.
pub const CONNECTION_FAILED_CODE: i32 = 255;

/// Search path of root. A login over ssh may lack the directories that `dpkg` needs.
const ROOT_PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Checks that `ssh` cannot take the text for an option.
pub fn parse_destination(text: &str) -> Result<String, String> {
    match text.is_empty() || text.starts_with('-') {
        true => Err("this is not a server: write HOST or USER@HOST, as for ssh".to_owned()),
        false => Ok(text.to_owned()),
    }
}

/// Server on which commands run as root.
#[derive(Debug)]
pub struct SshSession {
    /// Name of the server in messages.
    pub host: String,
    pub login: Login,
    root: RootAccess,
    /// Connection that all commands share; without it, each has its own.
    connection: Option<SshMaster>,
    /// Whether systemd had stopped baton's daemon at the login.
    pub is_daemon_stopped: bool,
}

/// Standard input of a remote command.
pub enum Input<'a> {
    Empty,
    /// Text, such as a token. No list of processes shows it.
    Text(&'a str),
    File(File),
}

/// Result of a remote command.
pub struct ScriptOutput {
    pub succeeded: bool,
    status: ExitStatus,
    pub stdout: String,
    pub stderr: String,
}

impl ScriptOutput {
    pub fn from_output(output: &Output) -> Self {
        let text = |bytes: &[u8]| String::from_utf8_lossy(shell::script_output(bytes)).into_owned();
        let (stdout, stderr) = (text(&output.stdout), text(&output.stderr));
        Self { succeeded: output.status.success(), status: output.status, stdout, stderr }
    }

    /// Returns the error of a baton that has failed on `host`, with its exit code.
    pub fn to_error(&self, host: &str) -> CommandError {
        let reason = self.stderr.trim().trim_start_matches("baton: ");
        let reason = if reason.is_empty() { "the command was cut off there" } else { reason };
        let exit = Some(Exit::from_status(self.status)).filter(|it| *it != Exit::Done);
        CommandError { message: format!("{host}: {reason}"), exit: exit.unwrap_or(Exit::Error) }
    }
}

impl SshSession {
    /// Logs in once, to see whether commands can run as root. Asks nothing.
    pub fn connect_unattended(login: impl Into<Login>) -> Result<Self, CommandError> {
        let login = login.into();
        let mut remote = Self {
            host: login.host.clone(),
            login,
            root: RootAccess::AlreadyRoot,
            connection: None,
            is_daemon_stopped: false,
        };
        let result = remote.run_to_completion(
            remote.ssh(sudo::LOGIN_PROBE_SCRIPT, "-T"),
            None,
            Input::Empty,
        )?;
        let probe = result
            .stdout
            .lines()
            .find_map(sudo::LoginProbe::parse_line)
            .unwrap_or_else(|| sudo::LoginProbe::from_stderr(&result.stderr));
        remote.root = probe.root_access(&remote.login, false)?;
        Ok(remote)
    }

    /// Opens one connection for all commands. At a terminal, `ssh` and `sudo` may ask the person.
    pub fn open(login: Login) -> Result<Self, CommandError> {
        let (connection, probe) = tokio::task::block_in_place(|| SshMaster::open(&login))?;
        let root = probe.root_access(&login, connection::can_prompt())?;
        Ok(Self {
            host: login.host.clone(),
            login,
            root,
            connection: Some(connection),
            is_daemon_stopped: probe.is_daemon_stopped,
        })
    }

    /// Asks now for the password that `sudo` needs, if it needs one. Returns that password.
    pub fn sudo_password(&self) -> Result<Option<&str>, CommandError> {
        let accepts = |password: &str| {
            Ok(self
                .run_to_completion(self.as_root("true", false), Some(password), Input::Empty)?
                .succeeded)
        };
        self.root.password(&self.host, accepts)
    }

    /// Returns whether a command at a terminal would ask for a password that the person has typed already.
    pub fn would_prompt_again(&self) -> bool {
        self.root.has_password()
    }

    /// Runs a shell script as root.
    pub fn run(&self, script: &str, input: Input<'_>) -> Result<ScriptOutput, CommandError> {
        self.run_to_completion(self.as_root(script, false), self.sudo_password()?, input)
    }

    /// Runs baton with these words as root, and reads its JSON.
    pub fn run_json<T: DeserializeOwned>(
        &self,
        args: &str,
        input: Input<'_>,
    ) -> Result<T, CommandError> {
        self.parse_response(&self.run(&format!("exec baton {args} -o json"), input)?)
    }

    fn parse_response<T: DeserializeOwned>(
        &self,
        result: &ScriptOutput,
    ) -> Result<T, CommandError> {
        if !result.succeeded {
            return Err(result.to_error(&self.host));
        }
        // `baton-api` has compiled the decoders for bytes already. Those for text would be a second copy of each.
        let parsed = serde_json::from_slice(result.stdout.as_bytes());
        parsed.map_err(|error| {
            CommandError::error(format!(
                "{}: the answer of its baton cannot be read: {error}",
                self.host
            ))
        })
    }

    /// Starts a shell script as root. Its output and its errors go into pipes, for [`shell::forward_output`].
    pub fn start(&self, script: &str, input: Input<'_>) -> Result<Child, CommandError> {
        let mut ssh = self.as_root(script, false);
        ssh.stdout(Stdio::piped()).stderr(Stdio::piped());
        start(ssh, self.sudo_password()?, input).map_err(|error| self.spawn_error(&error))
    }

    /// Like [`Self::start`], at the terminal of this process.
    pub fn start_on_terminal(&self, script: &str) -> Result<Child, CommandError> {
        self.as_root(script, true)
            .stdout(Stdio::piped())
            .spawn()
            .map_err(|error| self.spawn_error(&error))
    }

    /// Runs a shell script as root. All its output goes to the standard error of this process at once.
    pub fn run_streaming(&self, script: &str, input: File) -> Result<ExitStatus, CommandError> {
        let child = self.start(script, Input::File(input))?;
        tokio::task::block_in_place(|| {
            shell::forward_output(child, &mut io::stderr(), &mut io::stderr())
        })
        .map_err(CommandError::error)
    }

    /// Lets a port of this machine lead to an address on the server, for as long as the shared connection lasts.
    pub fn forward(&self, local: SocketAddr, target: SocketAddr) -> bool {
        self.connection.as_ref().is_some_and(|it| it.forward(local, target))
    }

    /// Fails if a command has ended because the shared connection has. The command's own exit code may be the same.
    pub fn check_connection(&self, status: ExitStatus) -> Result<(), CommandError> {
        let Some(connection) =
            self.connection.as_ref().filter(|_| status.code() == Some(CONNECTION_FAILED_CODE))
        else {
            return Ok(());
        };
        let host = &self.host;
        if connection.is_lost() {
            return Err(CommandError::error(format!(
                "the connection to {host} was lost. A build or a rollout that has begun goes on. To continue, repeat this command"
            )));
        }
        match output(self.ssh("true", "-T"), None, Input::Empty)
            .is_ok_and(|it| it.status.code() == Some(CONNECTION_FAILED_CODE))
        {
            true => Err(CommandError::refused(format!(
                "{host}: its sshd allows no second session on a connection. Set MaxSessions in its sshd_config to 3 or more"
            ))),
            false => Ok(()),
        }
    }

    /// Returns the call of `ssh` that runs a shell script as root. A baton in it works on that server, whatever root has connected to.
    fn as_root(&self, script: &str, has_terminal: bool) -> Command {
        // At a terminal, the person must see what `sudo` asks.
        let (first, script, terminal) = match has_terminal {
            true => (shell::PRINT_MARKER, script.to_owned(), "-t"),
            false => ("", shell::with_markers(script), "-T"),
        };
        let root = self.root.prefix(has_terminal);
        self.ssh(
            &format!(
                "{first}\nexec {root}env {ROOT_PATH} LC_ALL=C.UTF-8 BATON_SSH= sh -c {}",
                shell_quote(&script)
            ),
            terminal,
        )
    }

    fn ssh(&self, script: &str, terminal: &str) -> Command {
        let mut ssh = ssh();
        ssh.args(self.connection.iter().flat_map(SshMaster::options))
            .args(BATCH_OPTIONS)
            .args(COMMON_OPTIONS);
        ssh.args(self.login.options()).args([
            terminal,
            "--",
            &self.login.destination,
            &shell::for_any_shell(script),
        ]);
        ssh
    }

    fn run_to_completion(
        &self,
        ssh: Command,
        password: Option<&str>,
        input: Input<'_>,
    ) -> Result<ScriptOutput, CommandError> {
        // Other tasks go on meanwhile, such as the setup of other servers.
        let output = tokio::task::block_in_place(|| output(ssh, password, input))
            .map_err(|error| self.spawn_error(&error))?;
        let result = ScriptOutput::from_output(&output);
        self.check_connection(output.status)?;
        if output.status.code() == Some(CONNECTION_FAILED_CODE) {
            return Err(CommandError::error(self.login.explain_failure(&result.stderr)));
        }
        Ok(result)
    }

    fn spawn_error(&self, error: &io::Error) -> CommandError {
        CommandError::error(format!("{}: ssh cannot be run: {error}", self.host))
    }
}

fn shell(script: &str) -> Command {
    let mut shell = Command::new("sh");
    shell.args(["-c", script]);
    shell
}

/// Runs a shell script on this server, like [`SshSession::run_streaming`] on another one.
pub fn run_local_streaming(script: &str, input: File) -> Result<ExitStatus, CommandError> {
    tokio::task::block_in_place(|| shell(script).stdin(input).stdout(io::stderr()).status())
        .map_err(CommandError::error)
}

/// Runs a shell script on this server, like [`SshSession::run`] on another one.
pub fn run_local(script: &str, input: Input<'_>) -> Result<ScriptOutput, CommandError> {
    let output = output(shell(script), None, input);
    output
        .map(|output| ScriptOutput::from_output(&output))
        .map_err(|error| CommandError::error(format!("sh: {error}")))
}

fn output(mut command: Command, password: Option<&str>, input: Input<'_>) -> io::Result<Output> {
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    start(command, password, input)?.wait_with_output()
}

/// Starts a command. A password is the first line of its input, and `sudo` reads no further.
fn start(mut command: Command, password: Option<&str>, input: Input<'_>) -> io::Result<Child> {
    let rest: Box<dyn Read + Send> = match (password, input) {
        (None, Input::Empty) => return command.stdin(Stdio::null()).spawn(),
        (None, Input::File(file)) => return command.stdin(file).spawn(),
        (_, Input::Empty) => Box::new(io::empty()),
        (_, Input::File(file)) => Box::new(file),
        (_, Input::Text(text)) => Box::new(Cursor::new(text.to_owned())),
    };
    let mut all = Cursor::new(password.map(|it| format!("{it}\n")).unwrap_or_default()).chain(rest);
    let mut child = command.stdin(Stdio::piped()).spawn()?;
    if let Some(mut stdin) = child.stdin.take() {
        // If the command ends early, its own message says more than the broken pipe.
        std::thread::spawn(move || io::copy(&mut all, &mut stdin));
    }
    Ok(child)
}

/// Returns the person who called `sudo`, if anybody did.
pub fn sudo_user() -> Option<String> {
    let user = std::env::var("SUDO_USER").ok().filter(|name| name != "root");
    user.filter(|_| rustix::process::geteuid().is_root())
}

/// Returns `ssh`, run by the person who called `sudo`: root has other keys, and knows other servers.
fn ssh() -> Command {
    match sudo_user() {
        Some(user) => {
            let mut command = Command::new(if CAN_SERVE { "runuser" } else { "sudo" });
            command.args(["-u", &user, "--", "ssh"]);
            command
        }
        None => Command::new("ssh"),
    }
}

/// Returns the host of a destination.
pub fn without_user(host: &str) -> &str {
    host.rsplit('@').next().unwrap_or(host)
}

/// Quotes a text for a shell.
pub fn shell_quote(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// Returns the last line that is not empty. Earlier ones are often warnings or a banner.
pub fn last_line(text: &str) -> &str {
    text.lines().map(str::trim).rfind(|line| !line.is_empty()).unwrap_or("no reason was given")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn destination_that_looks_like_an_option_is_rejected() {
        assert!(parse_destination("-oProxyCommand=id").is_err());
        assert_eq!(parse_destination("admin@web2").as_deref(), Ok("admin@web2"));
    }
}
