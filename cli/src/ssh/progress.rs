//! Runs a long step on a server, and prints its progress lines as they arrive.

use std::io::{self, Write};
use std::process::{Child, Output, Stdio};

use baton_api::exit::CommandError;
use baton_provision::provisioning::PROGRESS_PREFIX;

use super::{Input, ScriptOutput, SshSession, shell, without_user};
use crate::terminal::output::{eprint_line, single_line};

const STDERR_BYTES_MAX: usize = 64 * 1024;

/// Receives the step's standard error. Prints progress lines at once, and buffers the rest.
struct ProgressFilter<'a> {
    /// Start of each printed line.
    prefix: &'a str,
    /// Lines that are not progress lines, followed by the incomplete last line.
    buffer: Vec<u8>,
    line_start: usize,
}

impl Write for ProgressFilter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.buffer.extend(part.iter().take(STDERR_BYTES_MAX - self.buffer.len()));
            if part.ends_with(b"\n") {
                if let Some(text) =
                    self.buffer[self.line_start..].strip_prefix(PROGRESS_PREFIX.as_bytes())
                {
                    eprint_line(&format!(
                        "{}{}",
                        self.prefix,
                        single_line(String::from_utf8_lossy(text).trim_end())
                    ));
                    self.buffer.truncate(self.line_start);
                }
                self.line_start = self.buffer.len();
            }
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes the child's standard output to `stdout`, and waits for it to exit.
fn finish(
    child: Child,
    prefix: &str,
    stdout: &mut dyn Write,
) -> Result<ScriptOutput, CommandError> {
    let mut filter = ProgressFilter { prefix, buffer: Vec::new(), line_start: 0 };
    let status = tokio::task::block_in_place(|| shell::forward_output(child, stdout, &mut filter))
        .map_err(CommandError::error)?;
    Ok(ScriptOutput::from_output(&Output { status, stdout: Vec::new(), stderr: filter.buffer }))
}

/// Like [`finish`], for a script that runs on `server`.
pub(super) fn forward(
    server: &SshSession,
    child: Child,
    stdout: &mut dyn Write,
) -> Result<ScriptOutput, CommandError> {
    let output = finish(child, &format!("{}: ", without_user(&server.host)), stdout)?;
    server.check_connection(output.status).map(|()| output)
}

fn with_stdout(
    run: impl FnOnce(&mut dyn Write) -> Result<ScriptOutput, CommandError>,
) -> Result<ScriptOutput, CommandError> {
    let mut stdout = Vec::new();
    let output = run(&mut stdout)?;
    Ok(ScriptOutput { stdout: String::from_utf8_lossy(&stdout).into_owned(), ..output })
}

/// Like [`SshSession::run`], but prints progress lines while the script runs.
pub fn run(
    server: &SshSession,
    script: &str,
    input: Input<'_>,
) -> Result<ScriptOutput, CommandError> {
    with_stdout(|stdout| forward(server, server.start(script, input)?, stdout))
}

/// Like [`run`], on this server. The lines stay marked as progress, for a `baton` that runs this one.
pub fn run_local(script: &str, input: Input<'_>) -> Result<ScriptOutput, CommandError> {
    let mut command = shell(&shell::with_markers(script));
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let child = super::start(command, None, input)
        .map_err(|error| CommandError::error(format!("sh: {error}")))?;
    with_stdout(|stdout| finish(child, PROGRESS_PREFIX, stdout))
}
