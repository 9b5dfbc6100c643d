//! Runs a short command to completion, and then kills any processes that it has left behind.

use core::fmt;
use std::process::{ExitStatus, Stdio};
use std::time::{Duration, SystemTime};

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::process::{Child, Command};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tracing::Instrument as _;

use super::excerpt;
use super::secrets::SecretRedactor;
use super::systemd::journal;

/// Limit on a line of output that is quoted in a report or in the log.
const QUOTED_CHARS_MAX: usize = 200;

/// Number of final lines that a report quotes. One is not enough: the last line of an exception is
/// often just a bracket.
const QUOTED_LINES: usize = 5;

/// Limit on a buffered line of output. It is generous, because secrets must be redacted before the
/// line is shortened.
const LINE_BYTES_MAX: usize = 16 * 1024;

/// Lines of each output stream that [`run_logged`] writes to the daemon's log.
const LOGGED_LINES_MAX: usize = 100;

/// How long to wait for output after a command has exited. A process that still holds the pipe then
/// was started by the command, and is killed.
const OUTPUT_GRACE: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub struct CommandExit {
    pub status: ExitStatus,
    /// Last lines of stderr, or of stdout if stderr was empty.
    lines: Vec<String>,
}

impl CommandExit {
    /// Returns the unit of a failed `systemctl` command, which names no cause itself.
    fn failed_unit(&self) -> Option<String> {
        self.lines.iter().find_map(|line| {
            Some(line.strip_prefix("Job for ")?.split_once(" failed")?.0.to_owned())
        })
    }

    /// Replaces the output of a failed `systemctl` by what its unit has written since `started_at`.
    pub(crate) async fn with_unit_output(self, started_at: SystemTime) -> Self {
        let Some(unit) = self.failed_unit() else { return self };
        // journald may not have read the unit's last lines yet.
        tokio::time::sleep(OUTPUT_GRACE).await;
        let since = started_at.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let read = move || excerpt::extract(journal::lines_since(&unit, since), QUOTED_LINES);
        match tokio::task::spawn_blocking(read).await {
            Ok(lines) if !lines.is_empty() => Self { lines, ..self },
            _ => self,
        }
    }

    pub(crate) fn describe_redacted(self, secrets: &SecretRedactor) -> String {
        Self { lines: self.lines.iter().map(|line| secrets.redact(line)).collect(), ..self }
            .to_string()
    }
}

pub(crate) fn truncate_line(line: &str) -> String {
    line.chars().take(QUOTED_CHARS_MAX).collect()
}

impl fmt::Display for CommandExit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.status.code() {
            Some(code) => write!(f, "exit code {code}")?,
            None => write!(f, "{}", self.status)?,
        }
        let mut lines = self.lines.iter().enumerate();
        lines.try_for_each(|(index, line)| {
            write!(f, "{} {}", if index == 0 { ":" } else { " |" }, truncate_line(line))
        })
    }
}

/// Runs a command to completion. Dropping the future kills it.
pub async fn run(command: Command) -> std::io::Result<CommandExit> {
    run_with(command, Stdio::null(), None).await
}

/// Like [`run`], but also writes the first lines of output to the daemon's log, with `secrets`
/// redacted.
pub async fn run_logged(
    command: Command,
    input: Stdio,
    secrets: &SecretRedactor,
) -> std::io::Result<CommandExit> {
    run_with(command, input, Some(secrets)).await
}

async fn run_with(
    mut command: Command,
    input: Stdio,
    log_redactor: Option<&SecretRedactor>,
) -> std::io::Result<CommandExit> {
    command.process_group(0).kill_on_drop(true);
    command.stdin(input).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn()?;
    let kill_guard = KillGroupOnDrop::new(&child);
    let output =
        tokio::spawn(read_last_lines(child.stdout.take(), log_redactor.cloned()).in_current_span());
    let errors =
        tokio::spawn(read_last_lines(child.stderr.take(), log_redactor.cloned()).in_current_span());
    let status = child.wait().await?;
    let (errors, output) = (collect_lines(errors).await, collect_lines(output).await);
    drop(kill_guard);
    Ok(CommandExit { status, lines: errors.or(output).unwrap_or_default() })
}

async fn collect_lines(reader: JoinHandle<Option<Vec<String>>>) -> Option<Vec<String>> {
    let abort = reader.abort_handle();
    let lines = timeout(OUTPUT_GRACE, reader).await;
    abort.abort();
    lines.ok()?.ok()?
}

/// Returns the last non-empty lines, or `None` if there are none. Reads all output, so that the
/// command never blocks on a full pipe.
async fn read_last_lines(
    reader: Option<impl AsyncRead + Unpin>,
    log_redactor: Option<SecretRedactor>,
) -> Option<Vec<String>> {
    let (mut lines_to_log, mut last_lines) = (LOGGED_LINES_MAX, Vec::new());
    let mut finish_line = |line: &[u8]| {
        let Some(output) = non_empty_line(line) else { return };
        if let Some(secrets) = log_redactor.as_ref().filter(|_| lines_to_log > 0) {
            lines_to_log -= 1;
            tracing::info!(output = truncate_line(&secrets.redact(&output)));
        }
        last_lines.push(output);
        last_lines.drain(..last_lines.len().saturating_sub(QUOTED_LINES));
    };
    let mut reader = reader?;
    let mut current_line = Vec::new();
    let mut buffer = [0; 4096];
    while let Ok(count @ 1..) = reader.read(&mut buffer).await {
        for byte in buffer.iter().take(count) {
            if *byte == b'\n' {
                finish_line(&current_line);
                current_line.clear();
            } else if current_line.len() < LINE_BYTES_MAX {
                current_line.push(*byte);
            }
        }
    }
    finish_line(&current_line);
    (!last_lines.is_empty()).then_some(last_lines)
}

fn non_empty_line(line: &[u8]) -> Option<String> {
    let line = String::from_utf8_lossy(line).trim().to_owned();
    (!line.is_empty()).then_some(line)
}

/// Kills the process group of a command, after the command has exited or timed out.
struct KillGroupOnDrop(Option<Pid>);

impl KillGroupOnDrop {
    fn new(child: &Child) -> Self {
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
