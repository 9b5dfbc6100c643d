//! Short command whose end is waited for. Nothing that it has started is left afterwards.

use core::fmt;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::process::{Child, Command};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tracing::Instrument as _;

use super::secrets::Secrets;

/// Characters of a line of output that a report or the log quotes.
const SHOWN: usize = 200;

/// Bytes of a line of output that are kept. Secrets must be found in it before it is shortened.
const LINE_BYTES_MAX: usize = 16 * 1024;

/// Lines of each output stream that [`run_logged`] writes to the daemon's log.
const LOGGED_MAX: usize = 100;

/// Time for output to arrive after a command has ended. A process that still holds the pipe then was started by
/// the command, and is killed.
const OUTPUT_GRACE: Duration = Duration::from_millis(100);

/// Command that has ended.
#[derive(Debug)]
pub(crate) struct Ended {
    pub(crate) status: ExitStatus,
    /// Last line that the command wrote: to its standard error, or else to its standard output.
    pub(crate) line: Option<String>,
}

impl Ended {
    /// Describes the end without the secrets in the command's output.
    pub(crate) fn without(self, secrets: &Secrets) -> String {
        Self { line: self.line.map(|line| secrets.hide(&line)), ..self }.to_string()
    }
}

/// Returns the beginning of a line, as far as reports quote it.
pub(crate) fn shortened(line: &str) -> String {
    line.chars().take(SHOWN).collect()
}

impl fmt::Display for Ended {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.status.code() {
            Some(code) => write!(f, "exit code {code}")?,
            None => write!(f, "{}", self.status)?,
        }
        self.line.iter().try_for_each(|line| write!(f, ": {}", shortened(line)))
    }
}

/// Runs a command to its end. Dropping the future kills it.
pub(crate) async fn run(command: Command) -> std::io::Result<Ended> {
    run_with(command, None).await
}

/// Runs a command like [`run`], and writes the first lines of its output to the daemon's log, without the `secrets`.
pub(crate) async fn run_logged(command: Command, secrets: &Secrets) -> std::io::Result<Ended> {
    run_with(command, Some(secrets)).await
}

async fn run_with(
    mut command: Command,
    logged_without: Option<&Secrets>,
) -> std::io::Result<Ended> {
    command.process_group(0).kill_on_drop(true);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn()?;
    let group = KillGroupOnDrop::of(&child);
    let output =
        tokio::spawn(last_line_of(child.stdout.take(), logged_without.cloned()).in_current_span());
    let errors =
        tokio::spawn(last_line_of(child.stderr.take(), logged_without.cloned()).in_current_span());
    let status = child.wait().await?;
    let (errors, output) = (line(errors).await, line(output).await);
    drop(group);
    Ok(Ended { status, line: errors.or(output) })
}

async fn line(reader: JoinHandle<Option<String>>) -> Option<String> {
    let abort = reader.abort_handle();
    let line = timeout(OUTPUT_GRACE, reader).await;
    abort.abort();
    line.ok()?.ok()?
}

/// Returns the last line that is not empty. Reads everything, so that a command with much output does not hang,
/// but keeps no more than one line.
async fn last_line_of(
    reader: Option<impl AsyncRead + Unpin>,
    logged_without: Option<Secrets>,
) -> Option<String> {
    let mut lines_to_log = LOGGED_MAX;
    let mut finish = |line: &[u8]| {
        let output = text(line)?;
        if let Some(secrets) = logged_without.as_ref().filter(|_| lines_to_log > 0) {
            lines_to_log -= 1;
            tracing::info!(output = shortened(&secrets.hide(&output)));
        }
        Some(output)
    };
    let mut reader = reader?;
    let (mut last, mut current) = (None, Vec::new());
    let mut buffer = [0; 4096];
    while let Ok(count @ 1..) = reader.read(&mut buffer).await {
        for byte in buffer.iter().take(count) {
            if *byte == b'\n' {
                last = finish(&current).or(last);
                current.clear();
            } else if current.len() < LINE_BYTES_MAX {
                current.push(*byte);
            }
        }
    }
    finish(&current).or(last)
}

fn text(line: &[u8]) -> Option<String> {
    let line = String::from_utf8_lossy(line).trim().to_owned();
    (!line.is_empty()).then_some(line)
}

/// Kills a command and what it started, when the command has ended or its time is up.
struct KillGroupOnDrop(Option<Pid>);

impl KillGroupOnDrop {
    fn of(child: &Child) -> Self {
        Self(child.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?)))
    }
}

impl Drop for KillGroupOnDrop {
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            // Usually no process is left.
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}
