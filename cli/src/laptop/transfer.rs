//! Files that a command of a laptop names: to the server, and from it.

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

use super::relay::{self, Relay};
use crate::options::shared::Shared;
use crate::ssh::shell::pass_on;
use crate::ssh::{Ended, Input, Remote, last_line};
use crate::terminal::output::tell_line;

/// Uploads files, and returns the typed command for them.
pub fn upload(
    shared: &Shared,
    server: &Remote,
    source: ReleaseSource,
) -> Result<Relay, CommandError> {
    let context = shared.context();
    let upload = tokio::task::block_in_place(|| {
        context.run_step("reading the files", || Upload::from_source(&source))
    })?;
    let (input, sending) = io::pipe().map_err(CommandError::error)?;
    let script = format!("exec {}", Relay::new(["receive"]).line());
    let mut running = server.start(&script, Input::File(OwnedFd::from(input).into()))?;
    let answers = BufReader::new(
        running.stdout.take().ok_or_else(|| CommandError::error("ssh has no output"))?,
    );
    let meter = context.console.progress_bar();
    let has_bar = meter.is_some();
    let progress =
        move |done, all| meter.iter().for_each(|it| it.show(done, all, "bytes uploaded"));
    let send = || upload.send(BufWriter::new(sending), answers, progress);
    let sent = tokio::task::block_in_place(|| {
        if has_bar { send() } else { context.run_step("uploading", send) }
    });
    let output = running.wait_with_output().map_err(CommandError::error)?;
    server.check_connection(output.status)?;
    let ended = Ended::of(&output);
    match sent {
        Ok(sent) => shared.tell(|| {
            format!(
                "uploaded {} of {} to {}",
                format_bytes(sent.sent_bytes),
                format_bytes(sent.total_bytes),
                server.host
            )
        }),
        Err(error) if error.kind() == ErrorKind::InvalidData => {
            return Err(CommandError::error(format!("{error}; repeat this command")));
        }
        Err(_) if ended.stderr.contains("unrecognized subcommand") => {
            return Err(CommandError::refused(format!(
                "{} has an older baton, which takes no files over ssh: baton upgrade",
                server.host
            )));
        }
        Err(_) => return Err(ended.failure(&server.host)),
    }
    Relay::typed_for(upload.id())
}

/// Returns the files that a laptop has uploaded for this command, if any.
pub fn uploaded() -> Result<Option<ReleaseSource>, CommandError> {
    let Some(upload) = relay::upload() else { return Ok(None) };
    UploadCache::open_default()?.assemble(upload).map(Some)
}

/// Returns a file that the command names, as something to upload.
pub fn named_file(path: &Path) -> Result<ReleaseSource, CommandError> {
    let source = ReleaseSource::from_local_path(&path.to_string_lossy())?;
    source
        .path
        .is_file()
        .then_some(source)
        .ok_or_else(|| CommandError::refused(format!("{} is not a file", path.display())))
}

/// Runs a script whose output goes into a file. Returns the JSON in the last line of its errors, and prints the lines before that.
pub fn download(server: &Remote, script: &str, mut file: File) -> Result<Value, CommandError> {
    let (running, mut stderr) = (server.start(script, Input::Nothing)?, Vec::new());
    let status = tokio::task::block_in_place(|| pass_on(running, &mut file, &mut stderr));
    let status = status
        .map_err(|error| CommandError::error(format!("the download cannot be written: {error}")))?;
    let output = Output { status, stdout: Vec::new(), stderr };
    server.check_connection(output.status)?;
    let ended = Ended::of(&output);
    if !ended.succeeded {
        return Err(ended.failure(&server.host));
    }
    let result = serde_json::from_str::<Value>(last_line(&ended.stderr)).ok();
    let lines = Vec::from_iter(ended.stderr.trim().lines());
    lines.iter().take(lines.len() - usize::from(result.is_some())).for_each(|line| tell_line(line));
    Ok(result.unwrap_or_default())
}
