//! Global options, which every command accepts.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use baton_api::client::ApiClient;
use baton_api::client::caller::Caller;
use baton_api::context::{ClientContext, set_login_name};
use baton_api::exit::CommandError;
use baton_files::paths::{DATA_DIR, SOCKET_NAME};
use clap::Args;

use crate::laptop::{Laptop, ServerChoice, relay};
use crate::ssh::{SshSession, parse_destination};
use crate::terminal::output::OutputFormat;
use crate::terminal::signals::was_interrupted;
use crate::views::console::TerminalConsole;

/// Options of every command.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Options of all commands")]
pub struct GlobalOptions {
    /// Directory of this server's keys, state and releases.
    #[arg(long, global = true, env = "BATON_DATA_DIR", default_value = DATA_DIR)]
    pub data_dir: PathBuf,
    /// Socket of the daemon to talk to [default: DATA_DIR/baton.sock].
    #[arg(long, global = true, env = "BATON_SOCKET")]
    pub socket: Option<PathBuf>,
    /// Work through this server, over ssh with your own keys and sudo. Of several, the first that answers is used [default: those
    /// that `baton init` or `baton connect` has remembered for the current directory].
    #[arg(long, global = true, env = "BATON_SSH", value_name = "[USER@]HOST", value_delimiter = ',', value_parser = destination_or_none)]
    ssh: Vec<String>,
    /// Mesh to work on, if this project has several, such as staging [default: the first one that it had].
    #[arg(long, global = true, env = "BATON_MESH", value_name = "NAME")]
    pub mesh: Option<baton_base::id::MeshName>,
    /// Server of the mesh that deploys for this machine, which is outside: HOST or HOST:PORT. Separate several by commas. Only for
    /// deploy, plan, rollback, rollout and logs, with a key in the variable BATON_KEY.
    #[arg(long, global = true, env = "BATON_REMOTE", value_name = "HOST", value_delimiter = ',')]
    pub remote: Vec<String>,
    /// Output format.
    #[arg(short, long, global = true, value_enum, ignore_case = true, default_value = "text")]
    pub output: OutputFormat,
    /// Servers on which the command works, if not on this machine.
    #[arg(skip)]
    pub laptop: Option<Laptop>,
    /// Server that answers calls of the API and root calls, if not this machine.
    #[arg(skip)]
    pub server: Option<SshSession>,
    /// Laptop for which this process runs a root call.
    #[arg(skip)]
    pub caller: Option<Caller>,
    /// Client for the server of `--remote`, if the command works through that.
    #[arg(skip)]
    pub remote_client: Option<ApiClient>,
}

/// Parses a value of `--ssh`. An empty value means this machine.
fn destination_or_none(text: &str) -> Result<String, String> {
    if text.trim().is_empty() { Ok(String::new()) } else { parse_destination(text.trim()) }
}

impl GlobalOptions {
    /// Returns the servers that `--ssh` names. A relayed command has none.
    pub fn ssh_servers(&self) -> impl Iterator<Item = &String> {
        self.ssh.iter().filter(|it| !it.is_empty() && !relay::is_relayed())
    }

    /// Returns whether the options select a node on this machine, so that saved servers must not be
    /// used.
    pub fn targets_local_node(&self) -> bool {
        let is_ssh_set = !self.ssh.is_empty() || std::env::var_os("BATON_SSH").is_some();
        is_ssh_set || self.socket.is_some() || self.data_dir != Path::new(DATA_DIR)
    }

    /// Returns the servers on which the command works, if not on this machine.
    pub fn find_laptop(&self) -> Result<Option<Laptop>, CommandError> {
        Laptop::find(ServerChoice {
            ssh_servers: self.ssh_servers().collect(),
            mesh: self.mesh.as_ref(),
            targets_local_node: self.targets_local_node(),
            has_remote: !self.remote.is_empty(),
        })
    }

    /// Returns these options for work on another server.
    pub fn on(&self, server: &SshSession) -> Self {
        Self { server: Some(server.clone()), ..self.clone() }
    }

    /// On a laptop, returns these options for work on the first server that responds.
    pub fn connect(&self) -> Result<Self, CommandError> {
        let Some(laptop) = &self.laptop else { return Ok(self.clone()) };
        let server = laptop.connect(crate::ssh::Purpose::Api)?;
        server.user().into_iter().for_each(set_login_name);
        Ok(self.on(&server))
    }

    /// Runs `work`, unless the connection to the server is lost first. Work that polls would take
    /// that for a daemon that restarts, and go on waiting.
    pub async fn until_lost<T>(
        &self,
        work: impl Future<Output = Result<T, CommandError>>,
    ) -> Result<T, CommandError> {
        let Some(server) = &self.server else { return work.await };
        let mut work = std::pin::pin!(work);
        tokio::select! {
            biased;
            result = &mut work => result,
            // Ctrl-C ends `ssh`, too, and the work may want to clean up.
            lost = server.loss() => if was_interrupted() { work.await } else { Err(lost) },
        }
    }

    /// Makes a call after Ctrl-C, which may have ended the connection or be about to.
    pub async fn after_interruption<T, F: Future<Output = Result<T, CommandError>>>(
        &self,
        call: impl Fn(Self) -> F,
    ) -> Result<T, CommandError> {
        match (call(self.clone()).await, &self.server) {
            (Err(_), Some(server)) => call(self.on(&SshSession::open(server.login.clone())?)).await,
            (result, _) => result,
        }
    }

    /// Returns how a message names the server on which the command works.
    pub fn server_name(&self) -> &str {
        self.server.as_ref().map_or("this server", |server| crate::ssh::without_user(&server.host))
    }

    /// Returns a client for the node on which the command works.
    pub fn client(&self) -> ApiClient {
        let client = self.remote_client.clone().or_else(|| Some(self.server.as_ref()?.client()));
        client.unwrap_or_else(|| ApiClient::Local(self.socket_path()))
    }

    /// Fails if the command works through `--remote` and one of `options` is set. Each pair is an
    /// option's name and whether it is set.
    pub fn reject_with_remote(&self, options: &[(&str, bool)]) -> Result<(), CommandError> {
        match options.iter().find(|(_, is_given)| *is_given && self.remote_client.is_some()) {
            Some((option, _)) => Err(CommandError::refused(format!(
                "{option} works only on a server of the mesh, without --remote"
            ))),
            None => Ok(()),
        }
    }

    /// Returns the context that the library crates need to work for this command.
    pub fn client_context(&self) -> ClientContext {
        ClientContext {
            client: self.client(),
            data_dir: self.data_dir.clone(),
            socket: self.socket_path(),
            console: match &self.caller {
                Some(caller) => Arc::new(caller.clone()),
                None => Arc::new(TerminalConsole(self.output)),
            },
        }
    }

    /// Prints a progress line, unless the output is JSON.
    pub fn print_progress(&self, text: impl FnOnce() -> String) {
        self.client_context().print_progress(text);
    }

    /// Returns the API socket of the node on this machine.
    pub fn socket_path(&self) -> PathBuf {
        let socket = self.socket.clone();
        socket.unwrap_or_else(|| self.data_dir.join(SOCKET_NAME))
    }
}
