//! Options that all commands share.

use std::path::PathBuf;
use std::sync::Arc;

use baton_node::api::client::Client;
use baton_node::caller::Caller;
use baton_node::host::paths::{DATA_DIR, SOCKET};
use clap::Args;

use crate::output::Format;
use crate::terminal::Terminal;

/// Options of every command.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Options of all commands")]
pub struct Shared {
    /// Directory of this node's keys, state and releases.
    #[arg(long, global = true, env = "BATON_DATA_DIR", default_value = DATA_DIR)]
    pub data_dir: PathBuf,
    /// Socket of the node to talk to [default: DATA_DIR/baton.sock].
    #[arg(long, global = true, env = "BATON_SOCKET")]
    pub socket: Option<PathBuf>,
    /// Server of the mesh that deploys for this machine, which is outside: HOST or HOST:PORT. Separate several by commas. Only for
    /// `baton deploy` and `baton plan`, with a key in the variable BATON_KEY.
    #[arg(long, global = true, env = "BATON_REMOTE", value_name = "HOST", value_delimiter = ',')]
    pub remote: Vec<String>,
    /// Output format.
    #[arg(short, long, global = true, value_enum, ignore_case = true, default_value = "text")]
    pub output: Format,
}

impl Shared {
    /// Returns a client for the node of this machine.
    pub fn client(&self) -> Client {
        Client::Local(self.socket_path())
    }

    /// Returns this command as the code that works for it sees it.
    pub fn caller(&self) -> Caller {
        Caller {
            client: self.client(),
            data_dir: self.data_dir.clone(),
            socket: self.socket_path(),
            console: Arc::new(Terminal(self.output)),
        }
    }

    /// Prints a line about the progress, if a person reads the output.
    pub fn tell(&self, text: impl FnOnce() -> String) {
        self.caller().tell(text);
    }

    /// Returns the path of the socket on which the node of this machine answers.
    pub fn socket_path(&self) -> PathBuf {
        let socket = self.socket.clone();
        socket.unwrap_or_else(|| self.data_dir.join(SOCKET))
    }
}
