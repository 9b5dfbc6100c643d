//! Context of a command: the options that all commands share, the node to talk to, and the user.

use std::path::PathBuf;

use clap::Args;

use crate::client::Client;
use crate::output::Format;

/// Data directory of the daemon's package.
pub const DATA_DIR: &str = "/var/lib/baton";

/// Name of the daemon's socket in its data directory.
pub const SOCKET: &str = "baton.sock";

/// Options of every command.
#[derive(Clone, Debug, Args)]
pub struct Shared {
    /// Directory of this node's keys, state and releases.
    #[arg(long, global = true, env = "BATON_DATA_DIR", default_value = DATA_DIR)]
    pub data_dir: PathBuf,
    /// Socket of the node to talk to [default: DATA_DIR/baton.sock].
    #[arg(long, global = true, env = "BATON_SOCKET")]
    pub socket: Option<PathBuf>,
    /// Server of the mesh that deploys for this machine, which is outside: HOST or HOST:PORT. Separate several by commas. Only for
    /// `baton deploy`, with a key in the variable BATON_KEY.
    #[arg(
        long,
        global = true,
        hide = true,
        env = "BATON_REMOTE",
        value_name = "HOST",
        value_delimiter = ','
    )]
    pub remote: Vec<String>,
    /// Connection to that server.
    #[arg(skip)]
    pub remote_client: Option<Client>,
    /// Output format.
    #[arg(short, long, global = true, value_enum, default_value = "text")]
    pub output: Format,
}

impl Shared {
    /// Returns a client for the selected node.
    pub fn client(&self) -> Client {
        self.remote_client.clone().unwrap_or_else(|| Client::Local(self.socket_path()))
    }

    /// Returns the path of the socket on which the node of this machine answers.
    pub fn socket_path(&self) -> PathBuf {
        let socket = self.socket.clone();
        socket.unwrap_or_else(|| self.data_dir.join(SOCKET))
    }
}

/// Variables with the name of the user. CI systems name the person who has started the job.
const PERSON: [&str; 5] =
    ["SUDO_USER", "GITHUB_ACTOR", "GITLAB_USER_LOGIN", "CIRCLE_USERNAME", "USER"];

/// Returns the name of the user, for the audit log.
pub fn person() -> String {
    let name = PERSON.iter().find_map(|variable| std::env::var(variable).ok());
    name.unwrap_or_else(|| format!("uid {}", rustix::process::getuid().as_raw()))
}
