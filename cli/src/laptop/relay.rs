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

use crate::ssh::shell::{pass_on, quoted_bytes};
use crate::ssh::{Input, Remote, quoted};
use crate::terminal::signals::{Signals, unheard};

/// Variable that is set for a relayed command. Its value is the id of an upload, which stands for the files that the command names.
const RELAYED: &str = "BATON_RELAYED";

/// Variable with the service that a relayed command is about, by which the server finds the group.
const SERVICE: &str = "BATON_RELAYED_SERVICE";

/// Variable with the [`ShellContext`] of a relayed command, as JSON.
const READER: &str = "BATON_RELAYED_READER";

static OWN_READER: OnceLock<ShellContext> = OnceLock::new();

/// Returns the place of the person who has typed this command.
pub fn reader() -> &'static ShellContext {
    OWN_READER.get_or_init(|| {
        std::env::var(READER)
            .ok()
            .and_then(|text| serde_json::from_str(&text).ok())
            .unwrap_or_default()
    })
}

/// Says that the person is at this laptop.
pub fn set_reader(reader: ShellContext) {
    OWN_READER.get_or_init(|| reader);
}

/// Command to run on a server.
pub struct Relay {
    words: Vec<OsString>,
    pub(super) upload: Option<ChunkHash>,
    pub(super) service: Option<ServiceName>,
    input: Feed,
}

/// Standard input of a relayed command.
#[derive(Debug)]
pub enum Feed {
    /// Nothing but a terminal.
    Nothing,
    /// Input of this process.
    Own,
    /// Input of this process, for a secret. A person is asked for it, and the terminal does not show it.
    Secret,
    File(File),
    Text(String),
}

impl Relay {
    pub fn new(words: impl IntoIterator<Item: Into<OsString>>) -> Self {
        Self {
            words: words.into_iter().map(Into::into).collect(),
            upload: None,
            service: project_service(),
            input: Feed::Nothing,
        }
    }

    /// Returns the command that a person has typed.
    pub fn typed() -> Result<Self, CommandError> {
        let words = typed_words()?;
        // `sudo` would write the password into the server's log before baton there could refuse it.
        if let Some(repository) = words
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
        Ok(Self::new(words))
    }

    /// Returns that command for the files of an upload. This machine has fetched them, so the server needs no credentials.
    pub fn typed_for(upload: ChunkHash) -> Result<Self, CommandError> {
        let words = typed_words()?.into_iter().map(|it| Repository::without_credentials(&it));
        Ok(Self { upload: Some(upload), ..Self::new(words) })
    }

    /// Returns the command without a word.
    pub fn without(mut self, word: &str) -> Self {
        self.words.retain(|it| it != word);
        self
    }

    /// Returns the command with another value for an option that it has.
    pub fn with_option(mut self, option: &str, value: Option<&str>) -> Self {
        let is_it = |word: &OsString| word.to_string_lossy().split('=').next() == Some(option);
        if let Some((at, value)) = self.words.iter().position(is_it).zip(value) {
            let taken = if self.words.get(at).is_some_and(|it| it == option) { 2 } else { 1 };
            self.words
                .splice(at..self.words.len().min(at + taken), [format!("{option}={value}").into()]);
        }
        self
    }

    /// Returns the command with a further option, if there is one.
    pub fn with_further(mut self, option: Option<String>) -> Self {
        let end = self.words.iter().position(|word| word == "--").unwrap_or(self.words.len());
        self.words.splice(end..end, option.map(Into::into));
        self
    }

    pub fn with_input(self, input: Feed) -> Self {
        Self { input, ..self }
    }

    /// Returns the shell's words for the command.
    pub fn line(&self) -> String {
        let words = String::from_iter(self.words.iter().map(|it| format!(" {}", quoted_bytes(it))));
        format!(
            "env {READER}={} {SERVICE}={} {RELAYED}={} baton{words}",
            quoted(&serde_json::to_string(reader()).unwrap_or_default()),
            quoted(self.service.as_ref().map_or("", ServiceName::as_str)),
            self.upload.map(|it| it.to_string()).unwrap_or_default()
        )
    }

    /// Runs the command with the output of this process, and returns how it has ended.
    pub async fn status(self, server: &Remote) -> Result<ExitStatus, CommandError> {
        let (script, is_typed) = (format!("exec {}", self.line()), io::stdin().is_terminal());
        let at_terminal = is_typed && io::stdout().is_terminal() && io::stderr().is_terminal();
        let text;
        let input = match self.input {
            Feed::Nothing if at_terminal && !server.would_ask_again() => None,
            Feed::Own if at_terminal => None,
            Feed::Secret if is_typed => None,
            Feed::Own | Feed::Secret => Some(Input::File(
                io::stdin().as_fd().try_clone_to_owned().map_err(CommandError::error)?.into(),
            )),
            Feed::Nothing => Some(Input::Nothing),
            Feed::File(file) => Some(Input::File(file)),
            Feed::Text(given) => {
                text = given;
                Some(Input::Text(&text))
            }
        };
        let running = match input {
            Some(input) => server.start(&script, input)?,
            None => server.start_at_terminal(&script)?,
        };
        wait(server, running).await
    }

    /// Like [`Self::status`], for a command whose exit codes are those of baton.
    pub async fn run(self, server: &Remote) -> CommandResult {
        self.status(server).await.map(Exit::from_status)
    }
}

/// Time in which this process notices a signal.
const SIGNAL_LAG: std::time::Duration = std::time::Duration::from_millis(100);

/// Passes on the output of a command on a server, and waits for its end. A signal ends `ssh`, and the end of the connection then ends the command.
pub async fn wait(server: &Remote, running: Child) -> Result<ExitStatus, CommandError> {
    let (mut signals, ssh) = (Signals::catch()?, Pid::from_child(&running));
    let status = tokio::select! {
        biased;
        signal = signals.next() => {
            let _ = kill_process(ssh, Signal::TERM);
            return Ok(ExitStatus::from_raw(signal.as_raw()));
        }
        ended = tokio::task::spawn_blocking(move || pass_on(running, &mut io::stdout(), &mut io::stderr())) => ended.map_err(CommandError::error)?.map_err(CommandError::error)?,
    };
    // Ctrl-C reaches `ssh`, too, which may end before the signal is noticed here.
    if status.code() == Some(crate::ssh::NO_CONNECTION)
        && let Ok(signal) = tokio::time::timeout(SIGNAL_LAG, signals.next()).await
    {
        return Ok(ExitStatus::from_raw(signal.as_raw()));
    }
    server.check_connection(status).map(|()| status)
}

fn typed_words() -> Result<Vec<String>, CommandError> {
    let words: Result<Vec<_>, _> = std::env::args_os().skip(1).map(|it| it.into_string()).collect();
    words
        .map(without_ssh)
        .map_err(|word| CommandError::refused(format!("{word:?} is not text in UTF-8")))
}

/// Removes the options that name the server. An older baton there would not know them.
fn without_ssh(words: Vec<String>) -> Vec<String> {
    let (mut words, mut kept) = (words.into_iter(), Vec::new());
    while let Some(word) = words.next() {
        match word.as_str() {
            "--ssh" | "--mesh" => drop(words.next()),
            "--" => kept.extend([word].into_iter().chain(&mut words)),
            _ if word.starts_with("--ssh=") || word.starts_with("--mesh=") => {}
            _ => kept.push(word),
        }
    }
    kept
}

/// Returns the upload that stands for the files of this command.
pub fn upload() -> Option<ChunkHash> {
    std::env::var(RELAYED).ok()?.parse().ok()
}

/// Returns whether this command runs for a laptop.
pub fn is_relayed() -> bool {
    std::env::var(RELAYED).is_ok()
}

/// Returns the service of the project in which this command was typed.
pub fn project_service() -> Option<ServiceName> {
    match is_relayed() {
        true => std::env::var(SERVICE).ok()?.parse().ok(),
        false => std::env::current_dir().ok()?.ancestors().find_map(service_of),
    }
}

/// Ends a relayed command with its connection. Only for one at a terminal does the system do that.
pub async fn hang_up_with_connection() {
    if is_relayed() && !io::stdout().is_terminal() {
        unheard().await;
        let _ = kill_process(getpid(), Signal::HUP);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_batons_own_option_is_removed() {
        let words =
            "--ssh a run --ssh=b -g web -- git --ssh c".split(' ').map(str::to_owned).collect();
        assert_eq!(without_ssh(words).join(" "), "run -g web -- git --ssh c");
    }
}
