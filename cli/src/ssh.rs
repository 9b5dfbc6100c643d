//! Runs commands on other servers through the caller's own `ssh`, with the caller's keys, agent and configuration.

pub mod login;
pub mod package;
pub mod setup;

use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitStatus, Output, Stdio};

use baton_node::exit::Failed;
use login::Login;

/// Options that keep `ssh` from asking questions, from trusting an unknown server, and from waiting for ever.
const OPTIONS: [&str; 5] = [
    "-oBatchMode=yes",
    "-oStrictHostKeyChecking=yes",
    "-oConnectTimeout=10",
    "-oServerAliveInterval=10",
    "-oServerAliveCountMax=3",
];

/// Exit code of `ssh` if the connection has failed. All others are those of the remote command.
pub const NO_CONNECTION: i32 = 255;

/// Tells whether the login is root, or may become root. Ends with an error if neither is true.
const BECOME_ROOT: &str =
    r#"if [ "$(id -u)" = 0 ]; then echo root; else sudo -n true && echo sudo; fi"#;

/// Search path of root. A login over ssh may lack the directories that `dpkg` needs.
const PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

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
    login: Login,
    with_sudo: bool,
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
    pub stdout: String,
    pub stderr: String,
}

impl Ended {
    fn of(output: &Output) -> Self {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let (stdout, stderr) = (text(&output.stdout), text(&output.stderr));
        Self { succeeded: output.status.success(), stdout, stderr }
    }
}

impl Remote {
    /// Logs in once, to see whether commands can run as root.
    pub fn connect(login: impl Into<Login>) -> Result<Self, Failed> {
        let login = login.into();
        let ended = run(&login, &format!("sh -c {}", quoted(BECOME_ROOT)), Input::Nothing)?;
        let host = login.host.clone();
        if !ended.succeeded {
            let why = last_line(&ended.stderr);
            return Err(Failed::refused(format!(
                "{host}: this login cannot become root: {why}. Name root@{}, or allow sudo without a password there",
                without_user(&login.destination)
            )));
        }
        Ok(Self { host, login, with_sudo: ended.stdout.trim() == "sudo" })
    }

    /// Runs a shell script as root.
    pub fn run(&self, script: &str, input: Input<'_>) -> Result<Ended, Failed> {
        run(&self.login, &self.as_root(script), input)
    }

    /// Runs a shell script as root. All its output goes to the standard error of this process at once.
    pub fn run_aloud(&self, script: &str, input: File) -> Result<ExitStatus, Failed> {
        aloud(ssh_to(&self.login, &self.as_root(script)), input)
    }

    /// Replaces this process by `ssh`, which runs a shell script as root. Returns only if that is impossible.
    pub fn hand_over(&self, script: &str, has_terminal: bool) -> Failed {
        let terminal = if has_terminal { "-t" } else { "-T" };
        let mut ssh = ssh();
        ssh.args(OPTIONS).args(self.login.options());
        ssh.args([terminal, "--", &self.login.destination, &self.as_root(script)]);
        Failed::error(format!("ssh cannot be run: {}", ssh.exec()))
    }

    /// Returns the remote command that runs a shell script as root.
    fn as_root(&self, script: &str) -> String {
        let sudo = if self.with_sudo { "sudo -n " } else { "" };
        format!("{sudo}env {PATH} LC_ALL=C.UTF-8 sh -c {}", quoted(script))
    }
}

fn ssh_to(login: &Login, command: &str) -> Command {
    let mut ssh = ssh();
    ssh.args(OPTIONS).args(login.options()).args(["-T", "--", &login.destination, command]);
    ssh
}

/// Runs a shell script on this server, like [`Remote::run_aloud`] on another one.
pub fn run_here_aloud(script: &str, input: File) -> Result<ExitStatus, Failed> {
    let mut shell = Command::new("sh");
    shell.args(["-c", script]);
    aloud(shell, input)
}

fn aloud(mut command: Command, input: File) -> Result<ExitStatus, Failed> {
    tokio::task::block_in_place(|| command.stdin(input).stdout(io::stderr()).status())
        .map_err(Failed::error)
}

fn run(login: &Login, command: &str, input: Input<'_>) -> Result<Ended, Failed> {
    let mut ssh = ssh_to(login, command);
    // Other tasks go on meanwhile, such as the setup of other servers.
    let output = tokio::task::block_in_place(|| output(&mut ssh, input))
        .map_err(|error| Failed::error(format!("{}: ssh cannot be run: {error}", login.host)))?;
    let ended = Ended::of(&output);
    if output.status.code() == Some(NO_CONNECTION) {
        return Err(Failed::error(login.explain(&ended.stderr)));
    }
    Ok(ended)
}

/// Runs a shell script on this server, like [`Remote::run`] on another one.
pub fn run_here(script: &str, input: Input<'_>) -> Result<Ended, Failed> {
    let output = output(Command::new("sh").args(["-c", script]), input);
    output.map(|output| Ended::of(&output)).map_err(|error| Failed::error(format!("sh: {error}")))
}

fn output(command: &mut Command, input: Input<'_>) -> io::Result<Output> {
    let (stdin, text) = match input {
        Input::Nothing => (Stdio::null(), None),
        Input::Text(text) => (Stdio::piped(), Some(text)),
        Input::File(file) => (Stdio::from(file), None),
    };
    let mut running = command.stdin(stdin).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    if let (Some(mut stdin), Some(text)) = (running.stdin.take(), text) {
        // If the command ended early, its own message says more than the broken pipe.
        let _ = stdin.write_all(text.as_bytes());
    }
    running.wait_with_output()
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
