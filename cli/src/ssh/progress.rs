//! Runs a long step on a server, and prints its progress lines as they arrive.

use std::io::{self, Write};

use baton_api::exit::CommandError;
use baton_provision::provisioning::PROGRESS_PREFIX;
use serde::de::DeserializeOwned;

use super::{Input, ScriptOutput, SshSession, shell, without_user};
use crate::terminal::output::{eprint_line, single_line};

const STDERR_BYTES_MAX: usize = 64 * 1024;

/// Receives the step's standard error. Prints progress lines at once, and buffers the rest.
struct ProgressFilter<'a> {
    server: &'a str,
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
                        "{}: {}",
                        self.server,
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

/// Like [`SshSession::run_json`], but prints progress lines while the command runs.
pub fn run_json<T: DeserializeOwned>(
    server: &SshSession,
    args: &str,
    input: &str,
) -> Result<T, CommandError> {
    let child = server.start(&format!("exec baton {args} -o json"), Input::Text(input))?;
    let (mut stdout, mut filter) = (
        Vec::new(),
        ProgressFilter { server: without_user(&server.host), buffer: Vec::new(), line_start: 0 },
    );
    let status =
        tokio::task::block_in_place(|| shell::forward_output(child, &mut stdout, &mut filter))
            .map_err(CommandError::error)?;
    server.check_connection(status)?;
    server.parse_response(&ScriptOutput::from_output(&std::process::Output {
        status,
        stdout,
        stderr: filter.buffer,
    }))
}
