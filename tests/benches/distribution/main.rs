//! Measures how long files take from a seed to all receivers, with baton and with other tools:
//! `cargo bench -p baton-tests --bench distribution`, as root. The results are only printed.
//!
//! The clock starts when the files are on the seed, so the time includes chunking and hashing. The
//! daemons are already running. Each copy is compared with the source afterwards.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod measurement;
mod testbed;
mod tools;
mod workload;

use std::path::PathBuf;

use clap::Parser;
use measurement::{TransferMeasurement, measure};
use tools::TransferTool;
use workload::{HUGE, WORKLOADS, Workload, WorkloadScenario};

/// Compare the distribution of baton with other tools, and with the theoretical bound.
#[derive(Parser)]
struct Arguments {
    /// Measure only these.
    #[arg(value_parser = WORKLOADS.map(|workload| workload.name))]
    works: Vec<String>,
    /// Number of runs. The median of each figure is printed.
    #[arg(long, default_value_t = 5)]
    runs: usize,
    /// Number of runs of the other tools, if it differs. 0 leaves them out.
    #[arg(long)]
    other_runs: Option<usize>,
    /// TCP's algorithm, such as bbr.
    #[arg(long, default_value = "cubic")]
    congestion: String,
    /// Directory for all files. It is in memory by default, because the hosts would share one disk.
    #[arg(long, default_value = "/dev/shm")]
    directory: PathBuf,
    /// Flag that `cargo bench` adds.
    #[arg(long, hide = true)]
    bench: bool,
}

const COLUMNS: [&str; 9] = [
    "work",
    "tool",
    "seconds",
    "of which seeding",
    "over the bound",
    "last over median host",
    "copies from the seed",
    "processor seconds",
    "besides",
];

fn main() {
    let arguments = Arguments::parse();
    println!("| {} |\n|{}", COLUMNS.join(" | "), " --- |".repeat(COLUMNS.len()));
    let is_selected = |workload: &&Workload| match arguments.works.as_slice() {
        [] => workload.name != HUGE,
        names => names.iter().any(|it| it == workload.name),
    };
    for workload in WORKLOADS.iter().filter(is_selected) {
        let others = workload.other_tools.iter().filter(|tool| tool.is_installed());
        let others = others.map(|tool| (*tool, arguments.other_runs.unwrap_or(arguments.runs)));
        for (tool, count) in [(TransferTool::Baton, arguments.runs)].into_iter().chain(others) {
            let once = |_| measure(workload, tool, &arguments.directory, &arguments.congestion);
            if count > 0 {
                print(workload, tool, &(0..count).map(once).collect::<Vec<_>>());
            }
        }
    }
}

fn print(workload: &Workload, tool: TransferTool, runs: &[TransferMeasurement]) {
    let median = |figure: fn(&TransferMeasurement) -> f64| {
        let mut figures: Vec<_> = runs.iter().map(figure).collect();
        figures.sort_by(f64::total_cmp);
        figures[figures.len() / 2]
    };
    let (seconds, received) = (median(|it| it.last), median(|it| it.received_copies));
    let besides = match workload.scenario {
        WorkloadScenario::Restart => {
            format!("{:.1} % fetched again", median(|it| it.surplus_copies) * 100.0)
        }
        WorkloadScenario::Update => format!("{received:.2} × the change per host"),
        WorkloadScenario::Zones => {
            format!("{:.2} copies between the zones", median(|it| it.cross_zone_copies))
        }
        _ if tool == TransferTool::Baton => {
            format!("{:.0} MiB of memory", median(|it| it.memory_mib))
        }
        _ => String::new(),
    };
    println!(
        "| {} | {tool} | {seconds:.1} | {:.1} | {} | {:.2} | {:.2} | {:.1} | {besides} |",
        workload.name,
        median(|it| it.seeding),
        workload.lower_bound().map_or(String::new(), |bound| format!("{:.2}", seconds / bound)),
        median(|it| it.last / it.median),
        median(|it| it.seed_copies),
        median(|it| it.cpu_time),
    );
}
