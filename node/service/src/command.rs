//! Runs a short command to completion, and keeps the last lines of its output.
//!
//! A check leaves no process behind. A hook may start a program for good, and so has [`run_hook`].

use core::fmt;
use std::io;
use std::pin::pin;
use std::process::{ExitStatus, Stdio};
use std::time::{Duration, SystemTime};

use futures::future::join;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use super::excerpt;
use super::lasting_pipe::LastingPipe;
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
/// was started by the command.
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

    pub(crate) fn describe_status(&self) -> String {
        self.status.code().map_or_else(|| self.status.to_string(), |it| format!("exit code {it}"))
    }

    /// Returns the last lines of output, without secrets.
    pub(crate) fn output(&self, secrets: &SecretRedactor) -> String {
        Vec::from_iter(self.lines.iter().map(|line| truncate_line(&secrets.redact(line))))
            .join("\n")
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
        f.write_str(&self.describe_status())?;
        let mut lines = self.lines.iter().enumerate();
        lines.try_for_each(|(index, line)| {
            write!(f, "{} {}", if index == 0 { ":" } else { " |" }, truncate_line(line))
        })
    }
}

/// Runs a command to completion. Dropping the future kills it.
pub async fn run(command: Command) -> io::Result<CommandExit> {
    run_with(command, None).await
}

/// Like [`run`], but also writes the first lines of output to the daemon's log, with `secrets`
/// redacted.
pub async fn run_logged(command: Command, secrets: &SecretRedactor) -> io::Result<CommandExit> {
    run_with(command, Some(secrets)).await
}

/// Like [`run_logged`], but only `time_limit` kills the command and what it has started. Both
/// outlive the future and the daemon. Returns `None` after a kill.
pub(crate) async fn run_hook(
    mut command: Command,
    time_limit: Duration,
    secrets: &SecretRedactor,
) -> io::Result<Option<CommandExit>> {
    let (output, errors) = (LastingPipe::open()?, LastingPipe::open()?);
    let mut child = command.process_group(0).stdout(output.writer).stderr(errors.writer).spawn()?;
    drop(command); // it has the pipes open for writing
    let (group, readers) = (process_group(&child), (Some(output.reader), Some(errors.reader)));
    let exit = timeout(time_limit, wait(&mut child, readers, Some(secrets))).await;
    if exit.is_err() {
        drop(KillGroupOnDrop(group));
    }
    exit.ok().transpose()
}

async fn run_with(
    mut command: Command,
    log_redactor: Option<&SecretRedactor>,
) -> io::Result<CommandExit> {
    command.process_group(0).kill_on_drop(true);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn()?;
    let _kill_guard = KillGroupOnDrop(process_group(&child));
    let readers = (child.stdout.take(), child.stderr.take());
    wait(&mut child, readers, log_redactor).await
}

/// Waits for the end of `child`, and reads its standard output and standard error meanwhile.
async fn wait(
    child: &mut Child,
    (output, errors): (Option<impl AsyncRead + Unpin>, Option<impl AsyncRead + Unpin>),
    log_redactor: Option<&SecretRedactor>,
) -> io::Result<CommandExit> {
    let (mut output_lines, mut error_lines) = (Vec::new(), Vec::new());
    let status = {
        let mut read = pin!(join(
            read_last_lines(output, log_redactor, &mut output_lines),
            read_last_lines(errors, log_redactor, &mut error_lines),
        ));
        tokio::select! {
            _ = &mut read => child.wait().await?,
            status = child.wait() => {
                let _ = timeout(OUTPUT_GRACE, read).await;
                status?
            }
        }
    };
    Ok(CommandExit {
        status,
        lines: if error_lines.is_empty() { output_lines } else { error_lines },
    })
}

/// Keeps the last non-empty lines in `last_lines`. Reads all output, so that the command never blocks
/// on a full pipe.
async fn read_last_lines(
    reader: Option<impl AsyncRead + Unpin>,
    log_redactor: Option<&SecretRedactor>,
    last_lines: &mut Vec<String>,
) {
    let mut lines_to_log = LOGGED_LINES_MAX;
    let mut finish_line = |line: &[u8]| {
        let Some(output) = non_empty_line(line) else { return };
        if let Some(secrets) = log_redactor.filter(|_| lines_to_log > 0) {
            lines_to_log -= 1;
            tracing::info!(output = truncate_line(&secrets.redact(&output)));
        }
        last_lines.push(output);
        last_lines.drain(..last_lines.len().saturating_sub(QUOTED_LINES));
    };
    let Some(mut reader) = reader else { return };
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
}

fn non_empty_line(line: &[u8]) -> Option<String> {
    let line = String::from_utf8_lossy(line).trim().to_owned();
    (!line.is_empty()).then_some(line)
}

/// Kills the process group of a command, after the command has exited or timed out.
struct KillGroupOnDrop(Option<Pid>);

fn process_group(child: &Child) -> Option<Pid> {
    Pid::from_raw(i32::try_from(child.id()?).ok()?)
}

impl Drop for KillGroupOnDrop {
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            // Usually no process is left.
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}
