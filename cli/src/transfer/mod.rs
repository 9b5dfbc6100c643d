//! Uploads the files that a laptop's command names to the server, and downloads files from the
//! server.

pub mod deployment;

use std::fs::File;
use std::path::Path;
use std::process::Output;
use std::sync::Arc;

use baton_api::exit::CommandError;
use baton_api::upload::{UploadError, UploadResponse};
use baton_base::id::ChunkHash;
use baton_source::ReleaseSource;
use baton_upload::{Upload, UploadObserver, UploadReceiver, UploadTransport};
use serde_json::Value;
use tokio::sync::mpsc;

use crate::options::global::GlobalOptions;
use crate::ssh::shell::forward_output;
use crate::ssh::{Input, ScriptOutput, SshSession, last_line};
use crate::terminal::output::eprint_line;

/// Uploads `source`, and returns the id of the upload. `server` is replaced after a lost connection,
/// and by one of the `other_servers` if its disk is full.
pub async fn upload(
    globals: &GlobalOptions,
    server: &mut SshSession,
    other_servers: impl IntoIterator<Item = SshSession>,
    source: ReleaseSource,
) -> Result<ChunkHash, CommandError> {
    let (context, mut other_servers) = (globals.client_context(), other_servers.into_iter());
    let upload = Arc::new(tokio::task::block_in_place(|| {
        context.run_step("reading the files", || Upload::from_source(&source))
    })?);
    let observer = UploadObserver { console: &*context.console, approve: &|_| Ok(()) };
    let stats = loop {
        let send = async { upload.send(server, &observer).await };
        let result = match context.console.has_progress_bar() {
            true => send.await,
            false => context.await_step("uploading", send).await,
        };
        match result {
            Err(UploadError::DiskFull(error)) => {
                let error = CommandError {
                    message: format!("{}: {}", server.host, error.message),
                    ..error
                };
                let Some(next_server) = other_servers.next() else { return Err(error) };
                eprint_line(&format!("warning: {}. Using {}", error.message, next_server.host));
                *server = next_server;
            }
            result => break result?.stats,
        }
    };
    globals.print_progress(|| stats.describe(&format!(" to {}", server.host)));
    Ok(upload.id())
}

impl UploadTransport for SshSession {
    async fn exchange(
        &mut self,
        requests: mpsc::Receiver<Vec<u8>>,
    ) -> Result<UploadResponse, UploadError> {
        if self.has_closed() {
            *self = Self::open(self.login.clone()).map_err(UploadError::Interrupted)?;
        }
        self.client().send_upload(requests).await.map_err(|error| match error {
            // Only a lost connection is worth another attempt.
            UploadError::Interrupted(failed) if !self.has_closed() => UploadError::Failed(failed),
            error => error,
        })
    }
}

/// Returns the files that a laptop has uploaded to this server.
pub fn unpack(globals: &GlobalOptions, upload: ChunkHash) -> Result<ReleaseSource, CommandError> {
    UploadReceiver::for_admins(&globals.data_dir)?.assemble(&[upload])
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
