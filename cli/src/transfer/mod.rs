//! Uploads the files that a laptop's command names to the server, and downloads files from the
//! server.

pub mod deployment;

use std::fs::File;
use std::io::{self, BufReader, PipeWriter, Write as _};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::{Child, ChildStdout, Output};
use std::sync::Arc;

use baton_api::exit::{CommandError, Exit};
use baton_api::upload::{UploadError, UploadResponse};
use baton_source::ReleaseSource;
use baton_upload::{Upload, UploadObserver, UploadReceiver, UploadTransport, pipe};
use serde_json::Value;
use tokio::sync::mpsc;

use crate::laptop::relay::{self, RelayedCommand};
use crate::options::global::GlobalOptions;
use crate::ssh::shell::forward_output;
use crate::ssh::{Input, ScriptOutput, SshSession, last_line};
use crate::terminal::output::eprint_line;

/// Uploads `source`, and returns the user's command, set up to use that upload. `server` is replaced
/// after a lost connection, and by one of the `other_servers` if its disk is full.
pub fn upload(
    globals: &GlobalOptions,
    server: &mut SshSession,
    other_servers: impl IntoIterator<Item = SshSession>,
    source: ReleaseSource,
) -> Result<RelayedCommand, CommandError> {
    let (context, mut other_servers) = (globals.client_context(), other_servers.into_iter());
    let upload = Arc::new(tokio::task::block_in_place(|| {
        context.run_step("reading the files", || Upload::from_source(&source))
    })?);
    let observer = UploadObserver { console: &*context.console, approve: &|_| Ok(()) };
    let stats = loop {
        let mut transport = SshTransport { server, process: None, is_interrupted: false };
        // The transport blocks on its pipes.
        let mut send =
            || tokio::runtime::Handle::current().block_on(upload.send(&mut transport, &observer));
        let has_bar = context.console.progress_bar().is_some();
        let result = tokio::task::block_in_place(|| {
            if has_bar { send() } else { context.run_step("uploading", send) }
        });
        if let Some(process) = transport.process {
            process.finish(server);
        }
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
    RelayedCommand::for_upload(upload.id())
}

/// `baton receive` on a server.
struct ReceiveProcess {
    child: Child,
    input: PipeWriter,
    responses: BufReader<ChildStdout>,
}

impl ReceiveProcess {
    fn start(server: &SshSession) -> Result<Self, CommandError> {
        let (reader, input) = io::pipe().map_err(CommandError::error)?;
        let script = format!("exec {}", RelayedCommand::new(["receive"]).shell_command());
        let mut child = server.start(&script, Input::File(OwnedFd::from(reader).into()))?;
        let output = child.stdout.take().ok_or_else(|| CommandError::error("ssh has no output"))?;
        Ok(Self { child, input, responses: BufReader::new(output) })
    }

    /// Closes the input, which ends the process. Returns why the upload has failed, if it has.
    fn finish(self, server: &SshSession) -> UploadError {
        drop(self.input);
        let output = match self.child.wait_with_output() {
            Ok(output) => output,
            Err(error) => return CommandError::error(error).into(),
        };
        let error = ScriptOutput::from_output(&output).to_error(&server.host);
        match server.check_connection(output.status) {
            Err(lost) if lost.exit == Exit::Error => UploadError::Interrupted(lost),
            Err(error) => error.into(),
            Ok(()) => error.into(),
        }
    }
}

struct SshTransport<'a> {
    server: &'a mut SshSession,
    process: Option<ReceiveProcess>,
    /// Whether the connection was lost.
    is_interrupted: bool,
}

impl UploadTransport for SshTransport<'_> {
    async fn exchange(
        &mut self,
        requests: mpsc::Receiver<Vec<u8>>,
    ) -> Result<UploadResponse, UploadError> {
        if self.is_interrupted {
            *self.server =
                SshSession::open(self.server.login.clone()).map_err(UploadError::Interrupted)?;
            self.is_interrupted = false;
        }
        let mut process = match self.process.take() {
            Some(process) => process,
            None => {
                let mut process = ReceiveProcess::start(self.server)?;
                // If this fails, so does the exchange.
                let _ = process.input.write_all(pipe::GREETING);
                process
            }
        };
        if let Ok(response) =
            pipe::exchange(&mut process.input, &mut process.responses, requests).await
        {
            self.process = Some(process);
            return Ok(response);
        }
        let error = process.finish(self.server);
        self.is_interrupted = matches!(error, UploadError::Interrupted(_));
        Err(error)
    }
}

/// Returns the files that a laptop has uploaded for this command, if any.
pub fn uploaded_source(globals: &GlobalOptions) -> Result<Option<ReleaseSource>, CommandError> {
    let Some(upload) = relay::upload_id() else { return Ok(None) };
    UploadReceiver::for_admins(&globals.data_dir)?.assemble(&[upload]).map(Some)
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
