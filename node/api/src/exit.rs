//! Exit codes of the command line, and the error type that carries one. Scripts rely on the codes.

use std::os::unix::process::ExitStatusExt as _;
use std::process::{ExitCode, ExitStatus};

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[repr(u8)]
pub enum Exit {
    /// The command has done its work.
    Done = 0,
    /// Error without a code of its own, or a rollout that a person has aborted.
    Error = 1,
    /// Wrong usage, a refused command, or a plan that is blocked.
    Refused = 2,
    /// The release has failed, and was rolled back.
    RolledBack = 3,
    /// A person must act: the rollout is paused or blocked, a seeded release does not reach a server, a deployed site fails at its balancer or from outside, `baton doctor` or `baton status --check` has a finding, or the daemon is in no mesh yet or needs `baton migrate`.
    Paused = 4,
    /// Another rollout is in the way.
    Conflict = 5,
    /// Too few voters reach each other.
    NoQuorum = 6,
    /// The wait timed out; the rollout or the transfer continues.
    TimedOut = 7,
    /// The group is in a freeze window.
    Frozen = 8,
    /// The rollback did not reach every node.
    RollbackIncomplete = 9,
}

impl Exit {
    /// Converts the exit status of another baton process. Unknown codes become [`Exit::Error`].
    pub fn from_status(status: ExitStatus) -> Self {
        let known_codes = [
            Self::Done,
            Self::Refused,
            Self::RolledBack,
            Self::Paused,
            Self::Conflict,
            Self::NoQuorum,
            Self::TimedOut,
            Self::Frozen,
            Self::RollbackIncomplete,
        ];
        known_codes.into_iter().find(|it| status.code() == Some(*it as i32)).unwrap_or(Self::Error)
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

/// Returns the exit code of a child process as a shell would: 128 plus the signal number if a
/// signal killed it.
pub fn shell_exit_code(status: ExitStatus) -> ExitCode {
    let code = status.code().or_else(|| status.signal().map(|signal| 128 + signal));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1).into()
}

/// Error message with its exit code.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CommandError {
    /// Message that says what is wrong, and what to do.
    pub message: String,
    pub exit: Exit,
}

impl CommandError {
    /// Replaces the `GROUP` placeholder in the advice of a stored rejection.
    #[must_use]
    pub fn in_group(self, group: impl std::fmt::Display) -> Self {
        Self {
            message: self.message.replace("group set GROUP", &format!("group set {group}")),
            ..self
        }
    }

    /// Creates an error for wrong usage or a rejected command.
    pub fn refused(message: impl ToString) -> Self {
        Self { message: message.to_string(), exit: Exit::Refused }
    }

    /// Creates an error for an answer of a server that cannot be decoded.
    pub fn unreadable_answer(cause: impl std::fmt::Display) -> Self {
        Self::error(format!(
            "the server's answer cannot be read ({cause}). If it runs baton 0.6 or older, install this version's package on \
             each server, and run: baton migrate"
        ))
    }

    pub fn error(message: impl ToString) -> Self {
        Self { message: message.to_string(), exit: Exit::Error }
    }
}

pub type CommandResult = Result<Exit, CommandError>;
