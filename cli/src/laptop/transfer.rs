//! Files that a command of a laptop names: to the server, and from it.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, ErrorKind};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::Output;

use baton_api::exit::Failed;
use baton_api::view::bytes;
use baton_source::Source;
use baton_source::upload::Upload;
use baton_source::upload::cache::Cache;
use serde_json::Value;

use super::relay::{self, Relay};
use crate::options::shared::Shared;
use crate::ssh::shell::pass_on;
use crate::ssh::{Ended, Input, Remote, last_line};
use crate::terminal::output::tell_line;

/// Uploads files, and returns the typed command for them.
pub fn upload(shared: &Shared, server: &Remote, source: Source) -> Result<Relay, Failed> {
    let caller = shared.caller();
    let upload =
        tokio::task::block_in_place(|| caller.step("reading the files", || Upload::of(&source)))?;
    let (input, sending) = io::pipe().map_err(Failed::error)?;
    let script = format!("exec {}", Relay::new(["receive"]).line());
    let mut running = server.start(&script, Input::File(OwnedFd::from(input).into()))?;
    let answers =
        BufReader::new(running.stdout.take().ok_or_else(|| Failed::error("ssh has no output"))?);
    let meter = caller.console.meter();
    let has_bar = meter.is_some();
    let progress =
        move |done, all| meter.iter().for_each(|it| it.show(done, all, "bytes uploaded"));
    let send = || upload.send(BufWriter::new(sending), answers, progress);
    let sent =
        tokio::task::block_in_place(
            || if has_bar { send() } else { caller.step("uploading", send) },
        );
    let output = running.wait_with_output().map_err(Failed::error)?;
    server.check_connection(output.status)?;
    let ended = Ended::of(&output);
    match sent {
        Ok(sent) => shared.tell(|| {
            format!("uploaded {} of {} to {}", bytes(sent.new), bytes(sent.all), server.host)
        }),
        Err(error) if error.kind() == ErrorKind::InvalidData => {
            return Err(Failed::error(format!("{error}; repeat this command")));
        }
        Err(_) if ended.stderr.contains("unrecognized subcommand") => {
            return Err(Failed::refused(format!(
                "{} has an older baton, which takes no files over ssh: baton upgrade",
                server.host
            )));
        }
        Err(_) => return Err(ended.failure(&server.host)),
    }
    Relay::typed_for(upload.id())
}

/// Returns the files that a laptop has uploaded for this command, if any.
pub fn uploaded() -> Result<Option<Source>, Failed> {
    let Some(upload) = relay::upload() else { return Ok(None) };
    Cache::here()?.assemble(upload).map(Some)
}

/// Returns a file that the command names, as something to upload.
pub fn named_file(path: &Path) -> Result<Source, Failed> {
    let source = Source::here(&path.to_string_lossy())?;
    source
        .path
        .is_file()
        .then_some(source)
        .ok_or_else(|| Failed::refused(format!("{} is not a file", path.display())))
}

/// Runs a script whose output goes into a file. Returns the JSON in the last line of its errors, and prints the lines before that.
pub fn download(server: &Remote, script: &str, mut file: File) -> Result<Value, Failed> {
    let (running, mut stderr) = (server.start(script, Input::Nothing)?, Vec::new());
    let status = tokio::task::block_in_place(|| pass_on(running, &mut file, &mut stderr));
    let status = status
        .map_err(|error| Failed::error(format!("the download cannot be written: {error}")))?;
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
