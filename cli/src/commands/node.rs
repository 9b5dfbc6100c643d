//! `baton node`: runs the daemon.

use std::path::{Path, PathBuf};

use baton_node::config::Config;
use baton_node::daemon::DaemonError;
use baton_node::driver::NodeError;
use baton_node::keys::KeyError;

use crate::context::Shared;
use crate::exit::{Exit, Failed, Outcome};
use crate::key_flags::KeyFlags;
use crate::output::tell_line;

/// Config file that is read if no other is named.
pub const DEFAULT_CONFIG: &str = "/etc/baton/node.toml";

/// Run the daemon until it is told to stop.
///
/// Services keep running without the daemon.
///
/// Every key of the config file can also be given as a flag, or as BATON_<KEY> in the environment. A node that has
/// not founded or joined a mesh yet needs at least a file with a join token:
///
///   baton node --token-file /etc/baton/token
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Config file [default: /etc/baton/node.toml, if it exists].
    #[arg(long, env = "BATON_CONFIG")]
    config: Option<PathBuf>,
    /// Print an example config file that explains every key, and exit.
    #[arg(long)]
    example_config: bool,
    /// Join token itself, as the first release took it.
    #[arg(long, hide = true)]
    token: Option<String>,
    #[command(flatten)]
    keys: KeyFlags,
}

/// Reads the config and runs the node.
pub async fn run(shared: &Shared, arguments: Arguments) -> Outcome {
    if arguments.example_config {
        crate::output::print_line(&Config::example());
        return Ok(Exit::Done);
    }
    let Arguments { config, token, keys, .. } = arguments;
    if token.is_some() {
        tell_line(
            "warning: other users of this machine can see a token in arguments: use --token-file",
        );
    }
    let config =
        load_config(
            shared,
            config,
            |key| if key == "token" { token.clone() } else { keys.get(key) },
        )?;
    crate::logging::start(config.monitoring.log_format);
    baton_node::daemon::run(config).await.map_err(|error| Failed {
        message: error.to_string(),
        exit: match error {
            // This code keeps a service manager from restarting the daemon before a person has acted.
            DaemonError::Node(
                NodeError::NoMesh
                | NodeError::NoTokenFile(_)
                | NodeError::Keys(KeyError::FirstFormat(_)),
            ) => Exit::Paused,
            _ => Exit::Error,
        },
    })?;
    Ok(Exit::Done)
}

/// Reads the config of the daemon. `flag` returns the value that the command line gives to a key.
pub fn load_config(
    shared: &Shared,
    file: Option<PathBuf>,
    flag: impl Fn(&str) -> Option<String>,
) -> Result<Config, Failed> {
    let default = Path::new(DEFAULT_CONFIG);
    let file = file.or_else(|| default.exists().then(|| default.to_owned()));
    // The default data directory must not override that of the config file.
    let given = std::env::args().any(|it| it.starts_with("--data-dir"));
    let flag = |key: &str| match key {
        "data_dir" => (given || file.is_none()).then(|| shared.data_dir.display().to_string()),
        "api_socket" => shared.socket.as_ref().map(|socket| socket.display().to_string()),
        key => flag(key),
    };
    Config::load(file.as_deref(), |key| std::env::var(key).ok(), flag).map_err(Failed::refused)
}
