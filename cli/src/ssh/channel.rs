//! Launches `baton api-stdio` on a server, through which a command calls that server's API.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use baton_api::client::ApiClient;
use baton_api::client::ssh::{GatewayProcess, SshChannel};
use baton_api::exit::{CommandError, Exit};
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use futures::FutureExt as _;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::{Input, SshSession, progress};

/// Each server takes seven file descriptors, and macOS starts a process with 256. This is the most
/// that it allows.
const OPEN_FILES_MIN: u64 = 10_240;

impl SshSession {
    pub fn channel(&self) -> Arc<SshChannel> {
        Arc::clone(self.channel.get_or_init(|| {
            // The channel must not own itself.
            let server = Self { channel: Arc::default(), ..self.clone() };
            Arc::new(SshChannel::new(self.host.clone(), move || server.launch_gateway()))
        }))
    }

    pub fn client(&self) -> ApiClient {
        ApiClient::Ssh(self.channel())
    }

    fn launch_gateway(&self) -> Result<GatewayProcess, CommandError> {
        raise_open_files_limit().map_err(CommandError::error)?;
        let pipe = || io::pipe().map_err(CommandError::error);
        let ((requests, input), (output, mut responses)) = (pipe()?, pipe()?);
        let requests = Input::File(OwnedFd::from(requests).into());
        let (child, server) = (self.start("exec baton api-stdio -o json", requests)?, self.clone());
        let process = tokio::task::spawn_blocking(move || {
            let failed = progress::forward(&server, child, &mut responses)?.to_error(&server.host);
            // Only the parser of the command line exits with this code.
            if failed.exit != Exit::Refused {
                return Ok(failed);
            }
            Ok(CommandError::refused(format!(
                "{}: its baton is older than this one. First: {}",
                server.host,
                suggest(Fix::upgrade())
            )))
        });
        let exit = process.map(|result| match result {
            Ok(Ok(failed) | Err(failed)) => failed,
            Err(panic) => CommandError::error(panic),
        });
        Ok(GatewayProcess { input, output, exit: exit.boxed() })
    }
}

fn raise_open_files_limit() -> rustix::io::Result<()> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = maximum.map_or(OPEN_FILES_MIN, |it| it.min(OPEN_FILES_MIN));
    setrlimit(Resource::Nofile, Rlimit { current: current.map(|it| it.max(wanted)), maximum })
}
