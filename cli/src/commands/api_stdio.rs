//! Hidden commands that a laptop runs on a server over ssh.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsFd as _;
use std::sync::OnceLock;

use baton_api::client::caller::Caller;
use baton_api::client::gateway::{self, RootCall, RootServices};
use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::upload::UploadResponse;
use baton_provision::provisioning::{ProvisionRequest, plan};
use baton_upload::UploadReceiver;
use rustix::stdio::{dup2_stdin, dup2_stdout};
use serde_json::json;

use crate::options::global::GlobalOptions;
use crate::options::root_calls::RootCalls;
use crate::terminal::output::print_line;

struct LocalServices {
    globals: GlobalOptions,
    calls: &'static [RootCalls],
    /// Opened by the first upload, because that creates its cache.
    receiver: OnceLock<Result<UploadReceiver, CommandError>>,
}

impl RootServices for LocalServices {
    fn call(&self, name: String, arguments: &[u8], caller: Caller) -> RootCall {
        let mut globals = self.globals.clone();
        globals.caller = Some(caller);
        match self.calls.iter().copied().flatten().find(|(known, _)| *known == name) {
            Some((_, call)) => call(globals, arguments.to_vec()),
            None => Box::pin(async move {
                Err(CommandError::refused(format!("this baton has no call {name}")))
            }),
        }
    }

    fn receive(&self, request: &[u8]) -> Result<UploadResponse, CommandError> {
        let receiver =
            self.receiver.get_or_init(|| UploadReceiver::for_admins(&self.globals.data_dir));
        receiver.as_ref().map_err(Clone::clone)?.handle(&UploadReceiver::decode_request(request)?)
    }
}

/// `baton api-stdio`: serves the API, uploads and root calls on standard input and output.
pub async fn run(globals: &GlobalOptions, calls: &'static [RootCalls]) -> CommandResult {
    let (input, output) = take_stdio().map_err(CommandError::error)?;
    let (input, output) = (tokio::fs::File::from(input), tokio::fs::File::from(output));
    let services = LocalServices { globals: globals.clone(), calls, receiver: OnceLock::new() };
    gateway::serve(input, output, globals.socket_path(), services).await.map(|()| Exit::Done)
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
