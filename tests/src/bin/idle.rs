//! `cargo run --release --bin idle` measures the resident memory of the daemons of an idle mesh,
//! and their CPU time over a minute. It exits with 0 only if each daemon needs at most 10 MiB of its own
//! and 0.5 % of a core (0.8 % for the leader).
//!
//! The pages of the binary do not count. They lie in the page cache, which all processes share, and from
//! which the kernel takes them back.

#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::process::ExitCode;
use std::time::{Duration, Instant};

use baton_tests::mesh::{MeshOptions, TestMesh};
use baton_tests::resource_usage::{ResourceUsage, cpu_time};
use clap::Parser;

const OWN_KIB_MAX: u64 = 10 * 1024;
const CORE_SHARE_MAX: f64 = 0.005;
const LEADER_CORE_SHARE_MAX: f64 = 0.008;

/// Pause between the first rollout and the measurement.
const SETTLE_DELAY: Duration = Duration::from_secs(20);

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
    let plan =
        MeshOptions { nodes: arguments.nodes, max_unavailable: "2", ..MeshOptions::default() };
    let mesh = TestMesh::start_with(plan);
    mesh.deploy_with_mode("v1", "calm");
    std::thread::sleep(SETTLE_DELAY);
    let leader = mesh.leader();
    let pids: Vec<_> = (0..plan.nodes)
        .map(|index| mesh.daemon_pid(index).as_raw_nonzero().get().unsigned_abs())
        .collect();
    let used = || pids.iter().map(|pid| cpu_time(*pid).unwrap()).collect::<Vec<_>>();
    let (begun, before) = (Instant::now(), used());
    std::thread::sleep(Duration::from_secs(arguments.seconds));
    let (after, lasted) = (used(), begun.elapsed());
    let mut passed = true;
    for (index, pid) in pids.iter().enumerate() {
        let usage = ResourceUsage::of_process(*pid).unwrap();
        let share = (after[index] - before[index]).as_secs_f64() / lasted.as_secs_f64();
        let role = if index == leader { ", leads" } else { "" };
        println!(
            "{}: {:.1} MiB of its own, {:.1} MiB of the binary and its libraries, {:.2} % of a core, {} descriptors{role}",
            mesh.nodes[index].name,
            usage.own_kib as f64 / 1024.0,
            (usage.resident_kib - usage.own_kib) as f64 / 1024.0,
            share * 100.0,
            usage.descriptors
        );
        let share_max = if index == leader { LEADER_CORE_SHARE_MAX } else { CORE_SHARE_MAX };
        passed &= usage.own_kib <= OWN_KIB_MAX && share <= share_max;
    }
    if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
