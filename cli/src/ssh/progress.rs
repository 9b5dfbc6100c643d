//! Long step on a server, whose lines of progress a person sees at once.

use std::io::{self, Write};

use baton_api::exit::CommandError;
use baton_provision::provisioning::PROGRESS_PREFIX;
use serde::de::DeserializeOwned;

use super::{Ended, Input, Remote, shell, without_user};
use crate::terminal::output::{in_one_line, tell_line};

/// Bytes of errors that are kept.
const ERROR_BYTES_MAX: usize = 64 * 1024;

/// Standard error of the step.
struct Errors<'a> {
    server: &'a str,
    /// All other lines, and the one that is not complete yet.
    kept: Vec<u8>,
    line_begins: usize,
}

impl Write for Errors<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.kept.extend(part.iter().take(ERROR_BYTES_MAX - self.kept.len()));
            if part.ends_with(b"\n") {
                if let Some(text) =
                    self.kept[self.line_begins..].strip_prefix(PROGRESS_PREFIX.as_bytes())
                {
                    tell_line(&format!(
                        "{}: {}",
                        self.server,
                        in_one_line(String::from_utf8_lossy(text).trim_end())
                    ));
                    self.kept.truncate(self.line_begins);
                }
                self.line_begins = self.kept.len();
            }
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Like [`Remote::ask`].
pub(super) fn ask<T: DeserializeOwned>(
    server: &Remote,
    words: &str,
    input: &str,
) -> Result<T, CommandError> {
    let running = server.start(&format!("exec baton {words} -o json"), Input::Text(input))?;
    let (mut stdout, mut errors) = (
        Vec::new(),
        Errors { server: without_user(&server.host), kept: Vec::new(), line_begins: 0 },
    );
    let status = tokio::task::block_in_place(|| shell::pass_on(running, &mut stdout, &mut errors))
        .map_err(CommandError::error)?;
    server.check_connection(status)?;
    server.answer(&Ended::of(&std::process::Output { status, stdout, stderr: errors.kept }))
}
