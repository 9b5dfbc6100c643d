//! `baton daemon`: loads the configuration, sets up logging, and runs the node.

mod config_flags;
mod logging;

use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_host::keys::KeyError;
use baton_node::daemon::DaemonError;
use baton_node::driver::NodeError;
use baton_protocol::node::StartError;
use config_flags::ConfigFlags;

use crate::options::global::GlobalOptions;
use crate::options::node_config::load_config;
use crate::terminal::output::eprint_line;

/// Run the daemon until it is told to stop.
///
/// Services keep running without the daemon.
///
/// Every key of the config file can also be given as a flag, or as BATON_<KEY> in the environment.
/// A server that has not founded or joined a mesh yet needs at least a file with a join token:
///
///   baton daemon --token-file /etc/baton/token
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Config file [default: /etc/baton/node.toml, if it exists].
    #[arg(long, env = "BATON_CONFIG")]
    config: Option<PathBuf>,
    #[command(flatten)]
    config_flags: ConfigFlags,
}

pub async fn run(globals: &GlobalOptions, arguments: Arguments) -> CommandResult {
    let (Arguments { config, config_flags }, globals) = (arguments, globals.clone());
    let read_config = move || load_config(&globals, config.clone(), |key| config_flags.get(key));
    let config = read_config()?;
    logging::start(config.monitoring.log_format);
    let result =
        baton_node::daemon::run(config, Arc::new(move || read_config().map_err(|it| it.message)))
            .await;
    if let Err(
        error @ DaemonError::Node(NodeError::RestartAfterRestore | NodeError::RestartForReload),
    ) = &result
    {
        eprint_line(&error.to_string());
        // Re-execute this binary, because the daemon may run without a service manager that would
        // restart it.
        let mut args = std::env::args_os();
        let name = args.next().unwrap_or_default();
        return Err(CommandError::error(
            Command::new(std::env::current_exe().map_err(CommandError::error)?)
                .arg0(name)
                .args(args)
                .exec(),
        ));
    }
    result.map_err(|error| CommandError {
        message: error.to_string(),
        exit: match error {
            // `Exit::Paused` means that a person must act. It stops the service manager from
            // restarting the daemon.
            DaemonError::Node(
                NodeError::NoMesh
                | NodeError::NoTokenFile(_)
                | NodeError::StateLost { .. }
                | NodeError::Unreadable(StartError::NeedsMigration(_))
                | NodeError::Keys(KeyError::FormatV1(_)),
            ) => Exit::Paused,
            DaemonError::Node(NodeError::CopiedDataDir { .. }) => Exit::Refused,
            _ => Exit::Error,
        },
    })?;
    Ok(Exit::Done)
}
