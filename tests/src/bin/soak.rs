//! `cargo run --release --bin soak -- --rollouts 200`: rollouts under load, with a random fault in
//! each. Exits with 0 only if all checks pass.

#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::process::ExitCode;

use baton_tests::faults::SoakFault;
use baton_tests::haproxy;
use baton_tests::soak::{SoakOptions, run};
use clap::{Parser, ValueEnum};

/// Run rollouts under load, with a random fault in each.
#[derive(Debug, Parser)]
struct Arguments {
    /// Number of rollouts.
    #[arg(long, default_value_t = 200)]
    rollouts: usize,
    /// Seed of all random choices [default: the current time].
    #[arg(long)]
    seed: Option<u64>,
    /// Number of nodes.
    #[arg(long, default_value_t = 5)]
    nodes: usize,
    /// Number of services that may be down at once.
    #[arg(long, default_value_t = 2)]
    cap: usize,
    /// Requests per second.
    #[arg(long, default_value_t = 50)]
    rate: u32,
    /// Fault for every rollout, instead of a random one.
    #[arg(long, value_enum)]
    deed: Option<SoakFault>,
    /// Format of the summary.
    #[arg(short, long, value_enum, default_value = "text")]
    output: Output,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Output {
    Text,
    Json,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let Some(program) = haproxy::find() else { return ExitCode::FAILURE };
    let seed = arguments.seed.unwrap_or_else(|| {
        let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap();
        now.as_secs()
    });
    eprintln!("seed {seed}, {} nodes, cap {}", arguments.nodes, arguments.cap);
    let settings = SoakOptions {
        haproxy: &program,
        rollouts: arguments.rollouts,
        nodes: arguments.nodes,
        cap: arguments.cap,
        per_second: arguments.rate,
        seed,
        fault: arguments.deed,
    };
    let summary = run(settings, |line| eprintln!("{line}"));
    match arguments.output {
        Output::Json => println!("{}", serde_json::to_string_pretty(&summary).unwrap()),
        Output::Text => println!("{summary:#?}"),
    }
    if summary.passed() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
