//! `cargo run --release --bin rolling` runs rollouts on a mesh behind HAProxy, under load. It exits
//! with 0 only if no request failed, the cap held, and each blue-green switch finished in time.

#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::process::ExitCode;
use std::time::Duration;

use baton_tests::haproxy;
use baton_tests::load_test::LoadTest;
use baton_tests::mesh::MeshOptions;
use clap::Parser;

/// Time limit for a blue-green switch, in either direction.
const SWITCH_TIMEOUT: Duration = Duration::from_secs(5);

/// Run rollouts behind HAProxy, under load.
#[derive(Debug, Parser)]
struct Arguments {
    /// Number of rollouts, one after the other.
    #[arg(long, default_value_t = 1)]
    times: usize,
    /// Number of nodes.
    #[arg(long, default_value_t = 20)]
    nodes: usize,
    /// Number of services that may be down at once.
    #[arg(long, default_value_t = 2)]
    cap: usize,
    /// Requests per second.
    #[arg(long, default_value_t = 400)]
    rate: u32,
    /// Minimum number of requests during each rollout.
    #[arg(long, default_value_t = 20_000)]
    requests: u64,
    /// Begin each rollout with a canary for this percentage of the users. An extra rollout measures that share first.
    #[arg(long)]
    canary: Option<u8>,
    /// Give each node a second port.
    #[arg(long)]
    side_by_side: bool,
    /// Switch to green and back, and print the time of each switch.
    #[arg(long, conflicts_with = "canary")]
    blue_green: bool,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let Some(program) = haproxy::find() else { return ExitCode::FAILURE };
    let cap = arguments.cap.to_string();
    let plan = MeshOptions {
        nodes: arguments.nodes,
        max_unavailable: &cap,
        canary: arguments.canary,
        side_by_side: arguments.side_by_side || arguments.blue_green,
        ..MeshOptions::default()
    };
    let mut trial = LoadTest::start(&program, plan);
    println!(
        "{} nodes behind HAProxy, cap {cap}, {} requests a second",
        plan.nodes, arguments.rate
    );
    if let Some(share) = arguments.canary {
        let shares =
            trial.measure_first_stage("canary", share, arguments.requests.try_into().unwrap());
        println!("{shares}");
        if !shares.passed() {
            return ExitCode::FAILURE;
        }
        trial.promote();
    }
    let front = trial.balancer.haproxy.frontend_port;
    let mut failed = 0;
    for time in 1..=arguments.times {
        let version = format!("v{}", time + 1);
        let mut switches = Vec::new();
        let report = trial.under_load(arguments.rate, arguments.requests, |mesh| {
            match arguments.blue_green {
                true => switches.extend(mesh.switch_and_back(front, &version)),
                false => mesh.deploy(&version),
            }
        });
        println!("{time}: {report}");
        switches.iter().for_each(|took| println!("   a switch took {took:.1?}"));
        let mut violations = report.violations(arguments.cap);
        let slow = switches.iter().filter(|took| **took > SWITCH_TIMEOUT);
        violations.extend(slow.map(|_| format!("a switch took more than {SWITCH_TIMEOUT:?}")));
        violations.iter().for_each(|found| println!("NOT HELD: {found}"));
        failed += usize::from(!violations.is_empty());
    }
    println!("{} of {} rollouts held", arguments.times - failed, arguments.times);
    if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
