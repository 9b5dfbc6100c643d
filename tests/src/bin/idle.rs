//! `cargo run --release --bin idle`: measures the resident memory of the daemons of an idle mesh, and their
//! processor time over a minute. Exits with 0 only if each needs at most 22 MiB and 0.5 % of a core, the leader 0.8 %.
//! Most of the memory is the program itself, so the result depends on the profile. The package has `dist`.

#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::process::ExitCode;
use std::time::{Duration, Instant};

use baton_tests::mesh::{Mesh, Plan};
use baton_tests::upkeep::{Held, processor_time};
use clap::Parser;

const RESIDENT_KIB_MAX: u64 = 22 * 1024;
const CORE_SHARE_MAX: f64 = 0.005;
const LEADER_CORE_SHARE_MAX: f64 = 0.008;

/// Pause between the first rollout and the measurement.
const SETTLE: Duration = Duration::from_secs(20);

/// Measure the daemons of an idle mesh.
#[derive(Debug, Parser)]
struct Arguments {
    /// Number of nodes.
    #[arg(long, default_value_t = 20)]
    nodes: usize,
    /// Duration of the measurement in seconds.
    #[arg(long, default_value_t = 60)]
    seconds: u64,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let plan = Plan { nodes: arguments.nodes, max_unavailable: "2", ..Plan::default() };
    let mesh = Mesh::start_as(plan);
    mesh.deploy_as("v1", "calm");
    std::thread::sleep(SETTLE);
    let leader = mesh.leader();
    let pids: Vec<_> =
        (0..plan.nodes).map(|at| mesh.daemon(at).as_raw_nonzero().get().unsigned_abs()).collect();
    let used = || pids.iter().map(|pid| processor_time(*pid).unwrap()).collect::<Vec<_>>();
    let (begun, before) = (Instant::now(), used());
    std::thread::sleep(Duration::from_secs(arguments.seconds));
    let (after, lasted) = (used(), begun.elapsed());
    let mut good = true;
    for (at, pid) in pids.iter().enumerate() {
        let held = Held::by(*pid).unwrap();
        let share = (after[at] - before[at]).as_secs_f64() / lasted.as_secs_f64();
        let role = if at == leader { ", leads" } else { "" };
        println!(
            "{}: {:.1} MiB of its own, {:.1} MiB of the binary and its libraries, {:.2} % of a core, {} descriptors{role}",
            mesh.nodes[at].name,
            held.own_kib as f64 / 1024.0,
            (held.resident_kib - held.own_kib) as f64 / 1024.0,
            share * 100.0,
            held.descriptors
        );
        let share_max = if at == leader { LEADER_CORE_SHARE_MAX } else { CORE_SHARE_MAX };
        good &= held.resident_kib <= RESIDENT_KIB_MAX && share <= share_max;
    }
    if good { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
