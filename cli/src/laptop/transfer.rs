//! Uploads the files that a laptop's command names to the server, and downloads files from the
//! server.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, ErrorKind};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::Output;

use baton_api::exit::CommandError;
use baton_api::view::format_bytes;
use baton_source::ReleaseSource;
use baton_source::upload::Upload;
use baton_source::upload::cache::UploadCache;
use serde_json::Value;

use super::relay::{self, RelayedCommand};
use crate::options::global::GlobalOptions;
use crate::ssh::shell::forward_output;
use crate::ssh::{Input, ScriptOutput, SshSession, last_line};
use crate::terminal::output::eprint_line;

/// Uploads `source`, and returns the user's command, set up to use that upload.
pub fn upload(
    globals: &GlobalOptions,
    server: &SshSession,
    source: ReleaseSource,
) -> Result<RelayedCommand, CommandError> {
    let context = globals.client_context();
    let upload = tokio::task::block_in_place(|| {
        context.run_step("reading the files", || Upload::from_source(&source))
    })?;
    let (input, pipe_writer) = io::pipe().map_err(CommandError::error)?;
    let script = format!("exec {}", RelayedCommand::new(["receive"]).shell_command());
    let mut child = server.start(&script, Input::File(OwnedFd::from(input).into()))?;
    let responses = BufReader::new(
        child.stdout.take().ok_or_else(|| CommandError::error("ssh has no output"))?,
    );
    let progress_bar = context.console.progress_bar();
    let has_bar = progress_bar.is_some();
    let progress = move |done, total| {
        progress_bar.iter().for_each(|it| it.show(done, total, "bytes uploaded"))
    };
    let send = || upload.send(BufWriter::new(pipe_writer), responses, progress);
    let send_result = tokio::task::block_in_place(|| {
        if has_bar { send() } else { context.run_step("uploading", send) }
    });
    let output = child.wait_with_output().map_err(CommandError::error)?;
    server.check_connection(output.status)?;
    let script_output = ScriptOutput::from_output(&output);
    match send_result {
        Ok(summary) => globals.print_progress(|| {
            format!(
                "uploaded {} of {} to {}",
                format_bytes(summary.sent_bytes),
                format_bytes(summary.total_bytes),
                server.host
            )
        }),
        Err(error) if error.kind() == ErrorKind::InvalidData => {
            return Err(CommandError::error(format!("{error}; repeat this command")));
        }
        Err(_) if script_output.stderr.contains("unrecognized subcommand") => {
            return Err(CommandError::refused(format!(
                "{} has an older baton, which takes no files over ssh: baton upgrade",
                server.host
            )));
        }
        Err(_) => return Err(script_output.to_error(&server.host)),
    }
    RelayedCommand::for_upload(upload.id())
}

/// Returns the files that a laptop has uploaded for this command, if any.
pub fn uploaded_source() -> Result<Option<ReleaseSource>, CommandError> {
    let Some(upload) = relay::upload_id() else { return Ok(None) };
    UploadCache::open_default()?.assemble(upload).map(Some)
}

/// Returns a single file as a source to upload. Fails if `path` is not a file.
pub fn file_source(path: &Path) -> Result<ReleaseSource, CommandError> {
    let source = ReleaseSource::from_local_path(&path.to_string_lossy())?;
    source
        .path
        .is_file()
        .then_some(source)
        .ok_or_else(|| CommandError::refused(format!("{} is not a file", path.display())))
}

/// Runs a script on `server`, and writes its standard output to `file`. Returns the JSON on the
/// last line of its standard error, and prints the lines before it.
pub fn download(server: &SshSession, script: &str, mut file: File) -> Result<Value, CommandError> {
    let (child, mut stderr) = (server.start(script, Input::Empty)?, Vec::new());
    let status = tokio::task::block_in_place(|| forward_output(child, &mut file, &mut stderr));
    let status = status
        .map_err(|error| CommandError::error(format!("the download cannot be written: {error}")))?;
    let output = Output { status, stdout: Vec::new(), stderr };
    server.check_connection(output.status)?;
    let script_output = ScriptOutput::from_output(&output);
    if !script_output.succeeded {
        return Err(script_output.to_error(&server.host));
    }
    let result = serde_json::from_str::<Value>(last_line(&script_output.stderr)).ok();
    let lines = Vec::from_iter(script_output.stderr.trim().lines());
    lines
        .iter()
        .take(lines.len() - usize::from(result.is_some()))
        .for_each(|line| eprint_line(line));
    Ok(result.unwrap_or_default())
}
