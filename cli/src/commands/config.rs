//! `baton config`: explains the two configuration files, and reloads that of the daemon.

use std::time::{Duration, Instant};

use baton_api::exit::{Exit, Failed, Outcome};
use baton_host::config::Config;
use baton_protocol::baton_toml::service;
use serde_json::json;

use crate::context::Shared;
use crate::output::{done, print_line};

/// Time for which a reload is awaited. systemd waits for 90 s.
const RELOADS_WITHIN: Duration = Duration::from_secs(80);

/// Subcommands of `baton config`.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Print an example file that explains every key.
    ///
    /// Example:  baton config example baton.toml
    Example {
        /// File to explain.
        file: File,
    },
    /// Let the daemon read node.toml again, as `systemctl reload baton` does.
    ///
    /// If the file is wrong, the daemon keeps its old settings. Services keep running.
    Reload,
}

/// Configuration file.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub enum File {
    /// Settings of one server, in /etc/baton.
    #[value(name = "node.toml", alias = "node")]
    Node,
    /// Way to run a release, at the top of its directory.
    #[value(name = "baton.toml", alias = "baton")]
    Release,
}

pub async fn run(shared: &Shared, command: Command) -> Outcome {
    match command {
        Command::Example { file: File::Node } => print_line(&Config::example()),
        Command::Example { file: File::Release } => print_line(service::EXAMPLE.trim_end()),
        Command::Reload => reload(shared).await?,
    }
    Ok(Exit::Done)
}

/// Reloads the daemon, and waits until it answers again.
async fn reload(shared: &Shared) -> Result<(), Failed> {
    let (client, socket) = (shared.client(), shared.caller().socket);
    // Each daemon makes its socket anew.
    let made = || socket.metadata().and_then(|it| it.modified()).ok();
    client.nodes().await?;
    let (before, until) = (made(), Instant::now() + RELOADS_WITHIN);
    client.reload().await?;
    while made() == before || client.nodes().await.is_err() {
        if Instant::now() >= until {
            return Err(Failed::error(
                "the daemon has not started again yet. It first ends the orders and releases under way: journalctl -u baton",
            ));
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    done(shared.output, json!({"reloaded": true}), "the daemon has read its configuration");
    Ok(())
}
