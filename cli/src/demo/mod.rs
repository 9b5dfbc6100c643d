//! `baton demo`: runs a mesh of real processes on one machine, and checks baton's guarantees during
//! a rollout: the cap (the number of services that may be down at once) holds, and no request
//! fails.

mod haproxy;
mod layout;
mod load;
mod probe_stats;
mod prober;
mod processes;
pub mod reaper;
mod scenario;
pub mod service;
mod summary;
mod transfers;
mod tree;
mod view;

use std::path::PathBuf;
use std::process::ExitCode;

use crate::terminal::output::OutputFormat;
use tokio::signal::unix::{SignalKind, signal};

/// Maximum number of nodes. Each node is a process with its own directory.
const NODES_MAX: usize = 200;

/// Try baton on this machine: real nodes on loopback, a release, and a rollout under load
#[derive(clap::Args, Debug)]
pub struct Arguments {
    /// Directory to release; without it, a tree of 66 MiB and 1,000 files is made
    path: Option<PathBuf>,
    /// Number of nodes
    #[arg(long, default_value_t = 20)]
    nodes: usize,
    /// How many services may be down at once: a count or a percentage [default: 10%, and at least 1]
    #[arg(long)]
    max_unavailable: Option<String>,
    /// Keep everything running, and print commands to try next
    #[arg(long)]
    keep: bool,
    /// Deploy a version 2 that never becomes ready: it is rolled back, and the exit code is 3
    #[arg(long)]
    bad: bool,
}

impl Arguments {
    fn max_unavailable(&self) -> &str {
        // 10% of fewer than ten nodes is rounded down to 0.
        let default = if self.nodes < 10 { "1" } else { "10%" };
        self.max_unavailable.as_deref().unwrap_or(default)
    }
}

/// Runs the demo, and cleans up. The exit code is 0 only if all guarantees held. With `--bad`, it
/// is 3 if version 2 was rolled back as expected.
pub async fn run(args: Arguments, output: OutputFormat) -> ExitCode {
    let cap = match validate(&args) {
        Ok(cap) => cap,
        Err(reason) => {
            eprintln!("baton demo: {reason}");
            return ExitCode::from(2);
        }
    };
    match run_until_signal(&args, cap, output).await {
        Ok(code) => code,
        Err(error) => {
            eprintln!("baton demo: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Validates the arguments, and returns the cap as a number of nodes.
fn validate(args: &Arguments) -> Result<usize, String> {
    if !(2..=NODES_MAX).contains(&args.nodes) {
        return Err(format!("--nodes: from 2 to {NODES_MAX}"));
    }
    if let Some(path) = args.path.as_ref().filter(|path| !path.is_dir()) {
        return Err(format!("{} is not a directory", path.display()));
    }
    layout::cap(args.max_unavailable(), args.nodes)
}

async fn run_until_signal(
    args: &Arguments,
    cap: usize,
    output: OutputFormat,
) -> anyhow::Result<ExitCode> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    // A signal drops the demo's future, which kills all processes and removes the directory.
    tokio::select! {
        result = scenario::run(args, cap, output) => result,
        _ = interrupt.recv() => Ok(report_stopped(130)),
        _ = terminate.recv() => Ok(report_stopped(143)),
    }
}

fn report_stopped(code: u8) -> ExitCode {
    eprintln!("baton demo: stopped; everything was ended and removed");
    ExitCode::from(code)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(nodes: usize, max_unavailable: &str) -> Arguments {
        let max_unavailable = Some(max_unavailable.to_owned());
        Arguments { path: None, nodes, max_unavailable, keep: false, bad: false }
    }

    #[test]
    fn invalid_arguments_are_rejected() {
        assert_eq!(validate(&args(20, "10%")), Ok(2));
        assert_eq!(validate(&Arguments { max_unavailable: None, ..args(20, "") }), Ok(2));
        assert_eq!(validate(&Arguments { max_unavailable: None, ..args(5, "") }), Ok(1));
        assert!(validate(&args(1, "1")).is_err());
        assert!(validate(&args(9, "10%")).is_err());
        assert!(validate(&args(20, "10")).is_err());
        let missing = Arguments { path: Some("/nowhere/at/all".into()), ..args(2, "1") };
        assert!(validate(&missing).is_err());
    }
}
