//! Runs commands as root on other servers through the system's `ssh`, with the admin's keys, agent
//! and configuration.

mod channel;
mod config;
mod connection;
pub mod login;
mod nat;
pub mod progress;
pub mod shell;
mod sudo;

use std::fs::File;
use std::io::{self, Cursor, Read};
use std::net::SocketAddr;
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use baton_api::client::ssh::SshChannel;
use baton_api::exit::{CommandError, Exit};
use baton_host::kernel::CAN_SERVE;
use config::SshConfig;
use connection::SshMaster;
use login::Login;
use sudo::RootAccess;

/// Keep `ssh` from prompting, and from trusting an unknown server.
const BATCH_OPTIONS: [&str; 2] = ["-oBatchMode=yes", "-oStrictHostKeyChecking=yes"];

/// Keep `ssh` from running a `RemoteCommand` of the user's configuration, and from treating a `~` at
/// the start of a secret as its escape character.
const COMMON_OPTIONS: [&str; 2] = ["-oEscapeChar=none", "-oRemoteCommand=none"];

/// Exit code of `ssh` if the connection has failed. All other codes come from the remote command.
pub const CONNECTION_FAILED_CODE: i32 = 255;

/// `PATH` for commands that run as root. That of an ssh login may lack the directories that `dpkg`
/// needs.
const ROOT_PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

const LOSS_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The logins of this command, so that it logs in to no server twice.
static SESSIONS: Mutex<Vec<SshSession>> = Mutex::new(Vec::new());

/// Ends all logins of this command. Their control sockets would stay behind otherwise.
pub fn log_out() {
    let sessions = SESSIONS.lock().unwrap_or_else(PoisonError::into_inner);
    sessions.iter().filter_map(|it| it.connection.as_deref()).for_each(SshMaster::close);
}

/// Runs a call of the API from code that blocks.
pub fn block_on<T>(call: impl Future<Output = T>) -> T {
    tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(call))
}

/// Rejects a destination that is empty, or that `ssh` would parse as an option.
pub fn parse_destination(text: &str) -> Result<String, String> {
    match text.is_empty() || text.starts_with('-') {
        true => Err("this is not a server: write HOST or USER@HOST, as for ssh".to_owned()),
        false => Ok(text.to_owned()),
    }
}

/// A login on a server, through which commands run as root. Clones share the login.
#[derive(Clone, Debug)]
pub struct SshSession {
    /// Name of the server in messages.
    pub host: String,
    pub login: Login,
    config: Arc<SshConfig>,
    root: Arc<RootAccess>,
    /// Connection that all commands share. If `None`, each command opens its own.
    connection: Option<Arc<SshMaster>>,
    channel: Arc<OnceLock<Arc<SshChannel>>>,
    /// Whether systemd reported baton's daemon as stopped at login.
    pub is_daemon_stopped: bool,
}

/// What a login is first used for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    Scripts,
    /// The gateway starts beside the probe of the login, which saves a round trip and its start.
    Api,
}

/// Standard input of a remote command.
pub enum Input<'a> {
    Empty,
    /// Text such as a token. Unlike an argument, it does not appear in the process list.
    Text(&'a str),
    File(File),
}

/// Exit status and output of a finished script.
pub struct ScriptOutput {
    pub succeeded: bool,
    pub status: ExitStatus,
    pub stdout: String,
    pub stderr: String,
}

impl ScriptOutput {
    pub fn from_output(output: &Output) -> Self {
        let text = |bytes: &[u8]| String::from_utf8_lossy(shell::script_output(bytes)).into_owned();
        let (stdout, stderr) = (text(&output.stdout), text(&output.stderr));
        Self { succeeded: output.status.success(), status: output.status, stdout, stderr }
    }

    /// Converts the output of a `baton` command that failed on `host` to an error with the same
    /// exit code.
    pub fn to_error(&self, host: &str) -> CommandError {
        let reason = self.stderr.trim().trim_start_matches("baton: ");
        let reason = if reason.is_empty() { "the command was cut off there" } else { reason };
        let exit = Some(Exit::from_status(self.status)).filter(|it| *it != Exit::Done);
        CommandError { message: format!("{host}: {reason}"), exit: exit.unwrap_or(Exit::Error) }
    }
}

impl SshSession {
    fn new(login: Login, config: Arc<SshConfig>, connection: Option<Arc<SshMaster>>) -> Self {
        let (host, root) = (login.host.clone(), Arc::new(RootAccess::Unknown));
        Self {
            host,
            login,
            config,
            root,
            connection,
            channel: Arc::default(),
            is_daemon_stopped: false,
        }
    }

    /// Logs in once to check that commands can run as root. Never prompts, and keeps no connection
    /// open.
    pub fn connect_unattended(login: impl Into<Login>) -> Result<Self, CommandError> {
        let login = login.into();
        let mut remote = Self::new(login.clone(), read_config(&login)?, None);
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
        remote.root = Arc::new(probe.root_access(&remote.login, false)?);
        Ok(remote)
    }

    /// Opens one connection that all commands share, unless it is open already. On a terminal,
    /// `ssh` and `sudo` may prompt the user.
    pub fn open(login: Login) -> Result<Self, CommandError> {
        Self::open_for(login, Purpose::Scripts)
    }

    pub fn open_for(login: Login, purpose: Purpose) -> Result<Self, CommandError> {
        let sessions = || SESSIONS.lock().unwrap_or_else(PoisonError::into_inner);
        let is_same = |it: &&Self| {
            it.login.destination == login.destination && it.login.options() == login.options()
        };
        if let Some(open) = sessions().iter().filter(is_same).find(|it| !it.has_closed()) {
            return Ok(open.clone());
        }
        let config = read_config(&login)?;
        let master = SshMaster::start(&login, &config);
        let master = Arc::new(master.map_err(|error| spawn_error(&login.host, &error))?);
        let mut session = Self::new(login, config, Some(Arc::clone(&master)));
        let (gateway, probe) = tokio::task::block_in_place(|| {
            master.await_login();
            let gateway = (purpose == Purpose::Api).then(|| session.launch_gateway());
            (gateway, master.read_probe(&session.login))
        });
        let root = probe.and_then(|probe| {
            session.is_daemon_stopped = probe.is_daemon_stopped;
            probe.root_access(&session.login, connection::can_prompt())
        });
        session.root = Arc::new(root.inspect_err(|_| master.close())?);
        if !matches!(*session.root, RootAccess::Password(_)) {
            session.channel_with(gateway.transpose()?);
        }
        sessions().push(session.clone());
        Ok(session)
    }

    /// Returns the name under which the user logs in.
    pub fn user(&self) -> Option<&str> {
        self.config.get("user")
    }

    pub fn has_closed(&self) -> bool {
        self.connection.as_ref().is_some_and(|it| it.has_closed())
    }

    /// Waits until the shared connection is lost.
    pub async fn loss(&self) -> CommandError {
        while !self.has_closed() {
            tokio::time::sleep(LOSS_POLL_INTERVAL).await;
        }
        self.loss_error()
    }

    fn loss_error(&self) -> CommandError {
        // Ctrl-C reaches `ssh`, too.
        if crate::terminal::signals::was_interrupted() {
            return CommandError::error("the command was interrupted");
        }
        CommandError::error(format!(
            "the connection to {} was lost. A build or a rollout that has begun goes on. To \
             continue, repeat this command",
            self.host
        ))
    }

    /// Returns the password that `sudo` needs, if any, and prompts for it the first time.
    pub fn sudo_password(&self) -> Result<Option<&str>, CommandError> {
        let accepts = |password: &str| {
            Ok(self
                .run_to_completion(self.as_root("true", false), Some(password), Input::Empty)?
                .succeeded)
        };
        self.root.password(&self.host, accepts)
    }

    /// Returns whether a command on a terminal would prompt for a password that the user has
    /// already typed.
    pub fn would_prompt_again(&self) -> bool {
        self.root.has_password()
    }

    /// Runs a shell script as root.
    pub fn run(&self, script: &str, input: Input<'_>) -> Result<ScriptOutput, CommandError> {
        self.run_to_completion(self.as_root(script, false), self.sudo_password()?, input)
    }

    /// Starts a shell script as root, with standard output and standard error piped for
    /// [`shell::forward_output`].
    pub fn start(&self, script: &str, input: Input<'_>) -> Result<Child, CommandError> {
        let mut ssh = self.as_root(script, false);
        ssh.stdout(Stdio::piped()).stderr(Stdio::piped());
        start(ssh, self.sudo_password()?, input).map_err(|error| spawn_error(&self.host, &error))
    }

    /// Like [`Self::start`], but attached to this process's terminal.
    pub fn start_on_terminal(&self, script: &str) -> Result<Child, CommandError> {
        self.as_root(script, true)
            .stdout(Stdio::piped())
            .spawn()
            .map_err(|error| spawn_error(&self.host, &error))
    }

    /// Runs a shell script as root, and streams all its output to this process's standard error.
    pub fn run_streaming(&self, script: &str, input: File) -> Result<ExitStatus, CommandError> {
        let child = self.start(script, Input::File(input))?;
        tokio::task::block_in_place(|| {
            shell::forward_output(child, &mut io::stderr(), &mut io::stderr())
        })
        .map_err(CommandError::error)
    }

    /// Forwards a local port to an address on the server, for as long as the shared connection
    /// lasts.
    pub fn forward(&self, local: SocketAddr, target: SocketAddr) -> bool {
        self.connection.as_ref().is_some_and(|it| it.forward(local, target))
    }

    /// Fails if a command ended because the shared connection was lost. The exit code alone cannot
    /// tell, because the command may exit with the same code.
    pub fn check_connection(&self, status: ExitStatus) -> Result<(), CommandError> {
        let Some(connection) =
            self.connection.as_ref().filter(|_| status.code() == Some(CONNECTION_FAILED_CODE))
        else {
            return Ok(());
        };
        let host = &self.host;
        if connection.is_lost() {
            return Err(self.loss_error());
        }
        // The connection is alive, so find out whether a further session on it fails too.
        match capture_output(self.ssh("true", "-T"), None, Input::Empty)
            .is_ok_and(|probe| probe.status.code() == Some(CONNECTION_FAILED_CODE))
        {
            true => Err(CommandError::refused(format!(
                "{host}: its sshd allows too few sessions on a connection. Set MaxSessions in its \
                 sshd_config to 4 or more"
            ))),
            false => Ok(()),
        }
    }

    /// Returns the `ssh` command that runs a shell script as root. `BATON_SSH` is emptied, so that
    /// a `baton` in the script works on that server even if root has saved other servers.
    fn as_root(&self, script: &str, has_terminal: bool) -> Command {
        // On a terminal, the user must see the prompt of `sudo`, so the marker is printed before
        // it.
        let (preamble, script, tty_flag) = match has_terminal {
            true => (shell::PRINT_MARKER, script.to_owned(), "-t"),
            false => ("", shell::with_markers(script), "-T"),
        };
        let root_prefix = self.root.prefix(has_terminal);
        self.ssh(
            &format!(
                "{preamble}\nexec {root_prefix}env {ROOT_PATH} LC_ALL=C.UTF-8 BATON_SSH= sh -c {}",
                shell_quote(&script)
            ),
            tty_flag,
        )
    }

    fn ssh(&self, script: &str, tty_flag: &str) -> Command {
        let mut ssh = ssh();
        ssh.args(self.connection.iter().flat_map(|it| it.options()))
            .args(BATCH_OPTIONS)
            .args(COMMON_OPTIONS)
            .args(self.config.missing_timeouts());
        ssh.args(self.login.options()).args([
            tty_flag,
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
        // Other tasks, such as the setup of other servers, keep running meanwhile.
        let output = tokio::task::block_in_place(|| capture_output(ssh, password, input))
            .map_err(|error| spawn_error(&self.host, &error))?;
        let result = ScriptOutput::from_output(&output);
        self.check_connection(output.status)?;
        if output.status.code() == Some(CONNECTION_FAILED_CODE) {
            return Err(CommandError::error(self.login.explain_failure(&result.stderr)));
        }
        Ok(result)
    }
}

fn spawn_error(host: &str, error: &io::Error) -> CommandError {
    CommandError::error(format!("{host}: ssh cannot be run: {error}"))
}

fn shell(script: &str) -> Command {
    let mut shell = Command::new("sh");
    shell.args(["-c", script]);
    shell
}

fn read_config(login: &Login) -> Result<Arc<SshConfig>, CommandError> {
    SshConfig::read(login).map(Arc::new).map_err(|error| spawn_error(&login.host, &error))
}

/// Runs a shell script on this server, like [`SshSession::run_streaming`] on another one.
pub fn run_local_streaming(script: &str, input: File) -> Result<ExitStatus, CommandError> {
    tokio::task::block_in_place(|| shell(script).stdin(input).stdout(io::stderr()).status())
        .map_err(CommandError::error)
}

/// Runs a shell script on this server, like [`SshSession::run`] on another one.
pub fn run_local(script: &str, input: Input<'_>) -> Result<ScriptOutput, CommandError> {
    let output = capture_output(shell(script), None, input);
    output
        .map(|output| ScriptOutput::from_output(&output))
        .map_err(|error| CommandError::error(format!("sh: {error}")))
}

fn capture_output(
    mut command: Command,
    password: Option<&str>,
    input: Input<'_>,
) -> io::Result<Output> {
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    start(command, password, input)?.wait_with_output()
}

/// Starts a command. A password is sent as the first line of its input, and `sudo` reads only that
/// line.
fn start(mut command: Command, password: Option<&str>, input: Input<'_>) -> io::Result<Child> {
    let payload: Box<dyn Read + Send> = match (password, input) {
        (None, Input::Empty) => return command.stdin(Stdio::null()).spawn(),
        (None, Input::File(file)) => return command.stdin(file).spawn(),
        (_, Input::Empty) => Box::new(io::empty()),
        (_, Input::File(file)) => Box::new(file),
        (_, Input::Text(text)) => Box::new(Cursor::new(text.to_owned())),
    };
    let mut full_input =
        Cursor::new(password.map(|it| format!("{it}\n")).unwrap_or_default()).chain(payload);
    let mut child = command.stdin(Stdio::piped()).spawn()?;
    if let Some(mut stdin) = child.stdin.take() {
        // Write errors are ignored. If the command exits early, its own message says more than a
        // broken pipe.
        std::thread::spawn(move || io::copy(&mut full_input, &mut stdin));
    }
    Ok(child)
}

/// Returns the user who ran this process through `sudo`, if any.
pub fn sudo_user() -> Option<String> {
    let user = std::env::var("SUDO_USER").ok().filter(|name| name != "root");
    user.filter(|_| rustix::process::geteuid().is_root())
}

/// Returns an `ssh` command. Under `sudo` it runs as the original user, because root has other keys
/// and other known hosts.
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

pub fn shell_quote(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// Returns the last non-empty line. Earlier lines are often warnings or a banner.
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
