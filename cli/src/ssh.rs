//! Runs commands on other servers through the caller's own `ssh`, with the caller's keys, agent and configuration.

mod connection;
pub mod login;
pub mod mesh;
pub mod setup;
mod sudo;

use std::fs::File;
use std::io::{self, Cursor, Read};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, ExitStatus, Output, Stdio};

use baton_api::exit::{Exit, Failed};
use connection::Connection;
use login::Login;
use serde::de::DeserializeOwned;
use sudo::Root;

/// Options that keep `ssh` from asking questions, and from trusting an unknown server.
const UNATTENDED: [&str; 2] = ["-oBatchMode=yes", "-oStrictHostKeyChecking=yes"];

/// Options that keep `ssh` from waiting for ever, from running a command of the user's configuration instead, and from taking the `~` at
/// the beginning of a secret for a key of its own.
const OPTIONS: [&str; 5] = [
    "-oEscapeChar=none",
    "-oConnectTimeout=10",
    "-oServerAliveInterval=10",
    "-oServerAliveCountMax=3",
    "-oRemoteCommand=none",
];

/// Exit code of `ssh` if the connection has failed. All others are those of the remote command.
pub const NO_CONNECTION: i32 = 255;

/// Search path of root. A login over ssh may lack the directories that `dpkg` needs.
const PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Line before the output of a [`marked`] script. The start files of the login may print others.
pub const BEGINNING: &str = "baton sends";

/// Returns a script that says where its own output begins.
pub fn marked(script: &str) -> String {
    format!("printf '\\n%s\\n' '{BEGINNING}'\n{script}")
}

/// Checks that `ssh` cannot take the text for an option.
pub fn destination(text: &str) -> Result<String, String> {
    match text.is_empty() || text.starts_with('-') {
        true => Err("this is not a server: write HOST or USER@HOST, as for ssh".to_owned()),
        false => Ok(text.to_owned()),
    }
}

/// Server on which commands run as root.
#[derive(Debug)]
pub struct Remote {
    /// Name of the server in messages.
    pub host: String,
    pub login: Login,
    root: Root,
    /// Connection that all commands share; without it, each has its own.
    connection: Option<Connection>,
    /// Whether systemd had stopped baton's daemon at the login.
    pub is_stopped: bool,
}

/// Standard input of a remote command.
pub enum Input<'a> {
    Nothing,
    /// Text, such as a token. No list of processes shows it.
    Text(&'a str),
    File(File),
}

/// Result of a remote command.
pub struct Ended {
    pub succeeded: bool,
    status: ExitStatus,
    pub stdout: String,
    pub stderr: String,
}

impl Ended {
    pub fn of(output: &Output) -> Self {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let (stdout, stderr) = (text(&output.stdout), text(&output.stderr));
        Self { succeeded: output.status.success(), status: output.status, stdout, stderr }
    }

    /// Returns the error of a baton that has failed on `host`, with its exit code.
    pub fn failure(&self, host: &str) -> Failed {
        let why = self.stderr.trim().trim_start_matches("baton: ");
        let exit = Some(Exit::of(self.status)).filter(|it| *it != Exit::Done);
        Failed { message: format!("{host}: {why}"), exit: exit.unwrap_or(Exit::Error) }
    }
}

impl Remote {
    /// Logs in once, to see whether commands can run as root. Asks nothing.
    pub fn connect(login: impl Into<Login>) -> Result<Self, Failed> {
        let login = login.into();
        let mut remote = Self {
            host: login.host.clone(),
            login,
            root: Root::Is,
            connection: None,
            is_stopped: false,
        };
        let ended = remote.finish(
            remote.ssh(&format!("sh -c {}", quoted(sudo::PROBE)), "-T"),
            None,
            Input::Nothing,
        )?;
        let found = ended
            .stdout
            .lines()
            .find_map(sudo::Found::in_line)
            .unwrap_or_else(|| sudo::Found::nothing(&ended.stderr));
        remote.root = found.root(&remote.login, false)?;
        Ok(remote)
    }

    /// Opens one connection for all commands. At a terminal, `ssh` and `sudo` may ask the person.
    pub fn open(login: Login) -> Result<Self, Failed> {
        let (connection, found) = tokio::task::block_in_place(|| Connection::open(&login))?;
        let root = found.root(&login, connection::may_ask())?;
        Ok(Self {
            host: login.host.clone(),
            login,
            root,
            connection: Some(connection),
            is_stopped: found.is_stopped,
        })
    }

    /// Asks now for the password that `sudo` needs, if it needs one. Returns that password.
    pub fn unlock(&self) -> Result<Option<&str>, Failed> {
        let accepts = |password: &str| {
            Ok(self.finish(self.as_root("true", false), Some(password), Input::Nothing)?.succeeded)
        };
        self.root.password(&self.host, accepts)
    }

    /// Returns whether a command at a terminal would ask for a password that the person has typed already.
    pub fn would_ask_again(&self) -> bool {
        self.root.has_password()
    }

    /// Runs a shell script as root.
    pub fn run(&self, script: &str, input: Input<'_>) -> Result<Ended, Failed> {
        let mut ended = self.finish(self.as_root(&marked(script), false), self.unlock()?, input)?;
        ended.stdout = ended
            .stdout
            .split_once(&format!("{BEGINNING}\n"))
            .map(|(_, own)| own.to_owned())
            .unwrap_or_default();
        Ok(ended)
    }

    /// Runs baton with these words as root, and reads its JSON.
    pub fn ask<T: DeserializeOwned>(&self, words: &str, input: Input<'_>) -> Result<T, Failed> {
        let ended = self.run(&format!("exec baton {words} -o json"), input)?;
        if !ended.succeeded {
            return Err(ended.failure(&self.host));
        }
        let answer = serde_json::from_str(&ended.stdout);
        answer.map_err(|error| {
            Failed::error(format!("{}: the answer of its baton cannot be read: {error}", self.host))
        })
    }

    /// Starts a shell script as root, with these places for its output and its errors.
    pub fn start(
        &self,
        script: &str,
        input: Input<'_>,
        (output, errors): (Stdio, Stdio),
    ) -> Result<Child, Failed> {
        let mut ssh = self.as_root(script, false);
        ssh.stdout(output).stderr(errors);
        start(ssh, self.unlock()?, input).map_err(|error| self.no_ssh(&error))
    }

    /// Starts a shell script as root, at the terminal of this process.
    pub fn start_at_terminal(&self, script: &str) -> Result<Child, Failed> {
        self.as_root(script, true).spawn().map_err(|error| self.no_ssh(&error))
    }

    /// Runs a shell script as root. All its output goes to the standard error of this process at once.
    pub fn run_aloud(&self, script: &str, input: File) -> Result<ExitStatus, Failed> {
        let mut running =
            self.start(script, Input::File(input), (io::stderr().into(), Stdio::inherit()))?;
        tokio::task::block_in_place(|| running.wait()).map_err(Failed::error)
    }

    /// Replaces this process by `ssh`, which runs a shell script as root. Returns only if that is impossible.
    pub fn hand_over(&self, script: &str, has_terminal: bool) -> Failed {
        self.no_ssh(&self.as_root(script, has_terminal).exec())
    }

    /// Lets a port of this machine lead to an address on the server, for as long as the shared connection lasts.
    pub fn forward(&self, here: SocketAddr, there: SocketAddr) -> bool {
        self.connection.as_ref().is_some_and(|it| it.forward(here, there))
    }

    /// Fails if a command has ended because the shared connection has. The command's own exit code may be the same.
    pub fn check_connection(&self, status: ExitStatus) -> Result<(), Failed> {
        let lost = self
            .connection
            .as_ref()
            .filter(|it| status.code() == Some(NO_CONNECTION) && it.is_lost());
        lost.map_or(Ok(()), |_| {
            Err(Failed::error(format!("the connection to {} was lost. A rollout that has begun goes on. To continue, repeat this command", self.host)))
        })
    }

    /// Returns the call of `ssh` that runs a shell script as root. A baton in it works on that server, whatever root has connected to.
    fn as_root(&self, script: &str, has_terminal: bool) -> Command {
        let command = format!(
            "{}env {PATH} LC_ALL=C.UTF-8 BATON_SSH= sh -c {}",
            self.root.prefix(has_terminal),
            quoted(script)
        );
        self.ssh(&command, if has_terminal { "-t" } else { "-T" })
    }

    fn ssh(&self, command: &str, terminal: &str) -> Command {
        let mut ssh = ssh();
        ssh.args(self.connection.iter().flat_map(Connection::options))
            .args(UNATTENDED)
            .args(OPTIONS);
        ssh.args(self.login.options()).args([terminal, "--", &self.login.destination, command]);
        ssh
    }

    fn finish(
        &self,
        ssh: Command,
        password: Option<&str>,
        input: Input<'_>,
    ) -> Result<Ended, Failed> {
        // Other tasks go on meanwhile, such as the setup of other servers.
        let output = tokio::task::block_in_place(|| output(ssh, password, input))
            .map_err(|error| self.no_ssh(&error))?;
        let ended = Ended::of(&output);
        self.check_connection(output.status)?;
        if output.status.code() == Some(NO_CONNECTION) {
            return Err(Failed::error(self.login.explain(&ended.stderr)));
        }
        Ok(ended)
    }

    fn no_ssh(&self, error: &io::Error) -> Failed {
        Failed::error(format!("{}: ssh cannot be run: {error}", self.host))
    }
}

fn shell(script: &str) -> Command {
    let mut shell = Command::new("sh");
    shell.args(["-c", script]);
    shell
}

/// Runs a shell script on this server, like [`Remote::run_aloud`] on another one.
pub fn run_here_aloud(script: &str, input: File) -> Result<ExitStatus, Failed> {
    tokio::task::block_in_place(|| shell(script).stdin(input).stdout(io::stderr()).status())
        .map_err(Failed::error)
}

/// Runs a shell script on this server, like [`Remote::run`] on another one.
pub fn run_here(script: &str, input: Input<'_>) -> Result<Ended, Failed> {
    let output = output(shell(script), None, input);
    output.map(|output| Ended::of(&output)).map_err(|error| Failed::error(format!("sh: {error}")))
}

fn output(mut command: Command, password: Option<&str>, input: Input<'_>) -> io::Result<Output> {
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    start(command, password, input)?.wait_with_output()
}

/// Starts a command. A password is the first line of its input, and `sudo` reads no further.
fn start(mut command: Command, password: Option<&str>, input: Input<'_>) -> io::Result<Child> {
    let rest: Box<dyn Read + Send> = match (password, input) {
        (None, Input::Nothing) => return command.stdin(Stdio::null()).spawn(),
        (None, Input::File(file)) => return command.stdin(file).spawn(),
        (_, Input::Nothing) => Box::new(io::empty()),
        (_, Input::File(file)) => Box::new(file),
        (_, Input::Text(text)) => Box::new(Cursor::new(text.to_owned())),
    };
    let mut all = Cursor::new(password.map(|it| format!("{it}\n")).unwrap_or_default()).chain(rest);
    let mut running = command.stdin(Stdio::piped()).spawn()?;
    if let Some(mut stdin) = running.stdin.take() {
        // If the command ends early, its own message says more than the broken pipe.
        std::thread::spawn(move || io::copy(&mut all, &mut stdin));
    }
    Ok(running)
}

/// Returns the person who called `sudo`, if anybody did.
pub fn caller() -> Option<String> {
    let caller = std::env::var("SUDO_USER").ok().filter(|name| name != "root");
    caller.filter(|_| rustix::process::geteuid().is_root())
}

/// Returns `ssh`, run by the person who called `sudo`: root has other keys, and knows other servers.
fn ssh() -> Command {
    match caller() {
        Some(caller) => {
            let mut command = Command::new("runuser");
            command.args(["-u", &caller, "--", "ssh"]);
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
pub fn quoted(text: &str) -> String {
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
    fn a_host_is_never_an_option_of_ssh() {
        assert!(destination("-oProxyCommand=id").is_err());
        assert_eq!(destination("admin@web2").as_deref(), Ok("admin@web2"));
    }

    #[test]
    fn a_script_is_one_word_for_the_remote_shell() {
        let script = r#"printf '%s' "$HOME" 'it'"'"'s'"#;
        let echo = format!("printf %s {}", quoted(script));
        let output = Command::new("sh").args(["-c", &echo]).output().unwrap();
        assert_eq!(String::from_utf8(output.stdout).unwrap(), script);
    }
}
