//! Hidden commands that a laptop runs on a server over ssh.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::fd::AsFd as _;
use std::time::Duration;

use baton_api::client::gateway;
use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_provision::provisioning::{ProvisionRequest, plan};
use baton_upload::{UploadReceiver, pipe};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::stdio::{dup2_stdin, dup2_stdout};
use serde_json::json;

use crate::options::global::GlobalOptions;
use crate::provision::root;
use crate::terminal::output::print_line;

/// An upload that sends nothing for this long has failed. `sshd` may take hours to notice a lost
/// connection.
const UPLOAD_IDLE_TIMEOUT: Duration = Duration::from_secs(300);

/// A reader that fails when no data arrives for `UPLOAD_IDLE_TIMEOUT`.
struct TimeoutReader(File);

impl Read for TimeoutReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match poll(
            &mut [PollFd::new(&self.0, PollFlags::IN)],
            Timespec::try_from(UPLOAD_IDLE_TIMEOUT).ok().as_ref(),
        )? {
            0 => Err(io::ErrorKind::TimedOut.into()),
            _ => self.0.read(buffer),
        }
    }
}

/// `baton receive`: takes an upload from standard input.
pub fn receive(globals: &GlobalOptions) -> CommandResult {
    let receiver = UploadReceiver::for_admins(&globals.data_dir)?;
    let input = io::stdin().as_fd().try_clone_to_owned().map_err(CommandError::error)?;
    let input = BufReader::new(TimeoutReader(input.into()));
    tokio::task::block_in_place(|| pipe::serve(&receiver, input, io::stdout())).map(|()| Exit::Done)
}

/// `baton api-stdio`: serves the API and root calls on standard input and output.
pub async fn api_stdio(globals: &GlobalOptions) -> CommandResult {
    let (input, output) = take_stdio().map_err(CommandError::error)?;
    let stream = tokio::io::join(tokio::fs::File::from(input), tokio::fs::File::from(output));
    let (socket, globals) = (globals.socket_path(), globals.clone());
    let call_root = move |name, arguments| -> gateway::RootCall {
        Box::pin(root::dispatch(globals.clone(), name, Vec::from(arguments)))
    };
    gateway::serve(stream, socket, call_root).await.map(|()| Exit::Done)
}

/// Returns standard input and output, and leaves `/dev/null` in their place. A program that a root
/// call starts would otherwise inherit them, and break the channel.
fn take_stdio() -> io::Result<(File, File)> {
    let (input, output) = (io::stdin(), io::stdout());
    let (input, output) =
        (input.as_fd().try_clone_to_owned()?, output.as_fd().try_clone_to_owned()?);
    let null = File::options().read(true).write(true).open("/dev/null")?;
    dup2_stdin(&null).and_then(|()| dup2_stdout(&null))?;
    Ok((input.into(), output.into()))
}

/// `baton plan-provisioning`: prints the plan of each request on standard input. It runs from an
/// unpacked package, on a machine on which nothing is installed yet.
pub fn plan_provisioning() -> CommandResult {
    let json = io::read_to_string(io::stdin().take(gateway::REQUEST_BYTES_MAX as u64));
    let requests: Vec<ProvisionRequest> =
        serde_json::from_slice(json.map_err(CommandError::refused)?.as_bytes())
            .map_err(CommandError::refused)?;
    let plans: Result<Vec<_>, _> =
        tokio::task::block_in_place(|| requests.iter().map(plan).collect());
    print_line(&json!(plans.map_err(CommandError::refused)?).to_string());
    Ok(Exit::Done)
}
