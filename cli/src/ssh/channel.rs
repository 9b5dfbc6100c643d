//! Launches `baton api-stdio` on a server, through which a command calls that server's API.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, PoisonError};

use baton_api::client::ApiClient;
use baton_api::client::ssh::{GatewayProcess, SshChannel};
use baton_api::exit::{CommandError, Exit};
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use futures::FutureExt as _;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::sync::oneshot;

use super::{Input, ScriptOutput, SshSession, progress};

/// Each server takes seven file descriptors, and macOS starts a process with 256. This is the most
/// that it allows.
const OPEN_FILES_MIN: u64 = 10_240;

impl SshSession {
    pub fn channel(&self) -> Arc<SshChannel> {
        self.channel_with(None)
    }

    /// `running` is a gateway that serves the first calls.
    pub(super) fn channel_with(&self, running: Option<GatewayProcess>) -> Arc<SshChannel> {
        Arc::clone(self.channel.get_or_init(|| {
            // The channel must not own itself.
            let (server, running) =
                (Self { channel: Arc::default(), ..self.clone() }, Mutex::new(running));
            let launch = move || {
                let running = running.lock().unwrap_or_else(PoisonError::into_inner).take();
                running.map_or_else(|| server.launch_gateway(), Ok)
            };
            Arc::new(SshChannel::new(self.host.clone(), launch))
        }))
    }

    pub fn client(&self) -> ApiClient {
        ApiClient::Ssh(self.channel())
    }

    pub(super) fn launch_gateway(&self) -> Result<GatewayProcess, CommandError> {
        raise_open_files_limit().map_err(CommandError::error)?;
        let pipe = || io::pipe().map_err(CommandError::error);
        let ((requests, input), (output, mut responses)) = (pipe()?, pipe()?);
        let requests = Input::File(OwnedFd::from(requests).into());
        let script =
            format!("exec {}", super::shell::baton_command(&["api-stdio".into(), "-ojson".into()]));
        let (child, server) =
            (self.start(&script, requests)?, Self { channel: Arc::default(), ..self.clone() });
        let (sender, exit) = oneshot::channel();
        // Not in the runtime's pool, which has a limit, because this lasts as long as the command.
        std::thread::spawn(move || {
            let output = progress::forward(&server, child, &mut responses);
            sender.send(output.map_or_else(|lost| lost, |it| server.explain_exit(&it)))
        });
        let exit = exit.map(|reason| reason.unwrap_or_else(CommandError::error));
        Ok(GatewayProcess { input, output, exit: exit.boxed() })
    }

    fn explain_exit(&self, output: &ScriptOutput) -> CommandError {
        match output.to_error(&self.host) {
            // Only the parser of the command line exits with this code.
            CommandError { exit: Exit::Refused, .. } => CommandError::refused(format!(
                "{}: its baton is older than this one. First: {}",
                self.host,
                suggest(Fix::upgrade())
            )),
            failed => failed,
        }
    }
}

fn raise_open_files_limit() -> rustix::io::Result<()> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = maximum.map_or(OPEN_FILES_MIN, |it| it.min(OPEN_FILES_MIN));
    setrlimit(Resource::Nofile, Rlimit { current: current.map(|it| it.max(wanted)), maximum })
}
