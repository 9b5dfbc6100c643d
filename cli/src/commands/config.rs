//! `baton config`: explains the two configuration files.

use baton_node::config::Config;
use baton_node::exit::{Exit, Outcome};
use baton_protocol::artifact::service;

use crate::output::print_line;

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

pub fn run(Command::Example { file }: Command) -> Outcome {
    match file {
        File::Node => print_line(&Config::example()),
        File::Release => print_line(service::EXAMPLE.trim_end()),
    }
    Ok(Exit::Done)
}
