//! `baton receive` and `baton setup-step`: hidden commands that a laptop runs on a server over ssh.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::fd::AsFd as _;
use std::time::Duration;

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_upload::{UploadReceiver, pipe};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::options::global::GlobalOptions;
use crate::provision::steps::SetupStep;
use crate::terminal::output::print_line;

/// An upload that sends nothing for this long has failed. `sshd` may take hours to notice a lost
/// connection.
const UPLOAD_IDLE_TIMEOUT: Duration = Duration::from_secs(300);

/// The largest setup step contains the systemd units and the environment files of a server.
const STEP_BYTES_MAX: u64 = 4 * 1024 * 1024;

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

/// `baton setup-step`: reads a step as JSON from standard input, runs it, and prints its result.
pub async fn setup_step(globals: &GlobalOptions) -> CommandResult {
    let mut json = Vec::new();
    io::stdin()
        .lock()
        .take(STEP_BYTES_MAX)
        .read_to_end(&mut json)
        .map_err(CommandError::refused)?;
    let step: SetupStep = serde_json::from_slice(&json).map_err(CommandError::refused)?;
    print_line(&step.execute(globals).await?.to_string());
    Ok(Exit::Done)
}
