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

use std::collections::BTreeSet;
use std::path::PathBuf;

use baton_tests::binaries::baton;
use clap::Parser;
use clap::builder::PossibleValuesParser;
use measurement::{TransferMeasurement, measure};
use tools::TransferTool;
use workload::{HUGE, Workload, WorkloadScenario};

/// Compare the distribution of baton with other tools, and with the theoretical bound.
#[derive(Parser)]
struct Arguments {
    /// Measure only these. A name such as `first` stands for all its artifacts.
    #[arg(value_parser = workload_names())]
    works: Vec<String>,
    /// Number of runs. The median of each figure is printed.
    #[arg(long, default_value_t = 5)]
    runs: usize,
    /// Number of runs of the other tools, if it differs. 0 leaves them out.
    #[arg(long)]
    other_runs: Option<usize>,
    /// Binary of another version of baton, whose runs alternate with those of this one.
    #[arg(long)]
    baseline: Option<PathBuf>,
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

const COLUMNS: [&str; 10] = [
    "work",
    "tool",
    "seconds",
    "of which seeding",
    "MB on the wire for each receiver",
    "over the bound",
    "last over median host",
    "copies from the seed",
    "processor seconds",
    "besides",
];

fn workload_names() -> PossibleValuesParser {
    let names = workload::all()
        .into_iter()
        .flat_map(|workload| [workload.name.to_owned(), workload.full_name()]);
    PossibleValuesParser::new(BTreeSet::from_iter(names))
}

fn main() {
    let arguments = Arguments::parse();
    println!("| {} |\n|{}", COLUMNS.join(" | "), " --- |".repeat(COLUMNS.len()));
    let mut workloads = workload::all();
    workloads.retain(|workload| match arguments.works.as_slice() {
        [] => workload.name != HUGE,
        names => names.iter().any(|name| *name == workload.name || *name == workload.full_name()),
    });
    for group in workloads.chunk_by(|one, other| one.name == other.name) {
        let ratios =
            Vec::from_iter(group.iter().filter_map(|workload| compare(workload, &arguments)));
        if ratios.len() > 1 {
            let mean = ratios.iter().product::<f64>().powf(1.0 / ratios.len() as f64);
            println!(
                "| {} | geometric mean of baton's bytes over those of rsync -z: {mean:.2} |",
                group[0].name
            );
        }
    }
}

/// Measures a workload with each tool in turn, and prints a row for each. Returns the ratio of
/// baton's bytes to those of `rsync -z`, if that has run.
fn compare(workload: &Workload, arguments: &Arguments) -> Option<f64> {
    let own =
        [Some(TransferTool::Baton), arguments.baseline.as_ref().map(|_| TransferTool::Baseline)];
    let own = own.into_iter().flatten().map(|tool| (tool, arguments.runs));
    let others = workload.other_tools.iter().filter(|tool| tool.is_installed());
    let others = others.map(|tool| (*tool, arguments.other_runs.unwrap_or(arguments.runs)));
    let mut results =
        Vec::from_iter(own.chain(others).map(|(tool, count)| (tool, count, Vec::new())));
    results.retain(|(_, count, _)| *count > 0);
    while results.iter().any(|(_, count, runs)| runs.len() < *count) {
        for (tool, _, runs) in results.iter_mut().filter(|(_, count, runs)| runs.len() < *count) {
            let baseline =
                arguments.baseline.as_deref().filter(|_| *tool == TransferTool::Baseline);
            let binary = baseline.unwrap_or_else(|| baton());
            runs.push(measure(
                workload,
                *tool,
                &arguments.directory,
                &arguments.congestion,
                binary,
            ));
        }
    }
    results.iter().for_each(|(tool, _, runs)| print(workload, *tool, runs));
    let wire_mb = |wanted| {
        let (.., runs) = results.iter().find(|(tool, ..)| *tool == wanted)?;
        Some(median(runs, |run| run.wire_mb))
    };
    Some(wire_mb(TransferTool::Baton)? / wire_mb(TransferTool::RsyncCompressed)?)
}

fn median(runs: &[TransferMeasurement], figure: fn(&TransferMeasurement) -> f64) -> f64 {
    let mut figures: Vec<_> = runs.iter().map(figure).collect();
    figures.sort_by(f64::total_cmp);
    figures[figures.len() / 2]
}

fn print(workload: &Workload, tool: TransferTool, runs: &[TransferMeasurement]) {
    let median = |figure| median(runs, figure);
    let (seconds, received) = (median(|it| it.last), median(|it| it.received_copies));
    let besides = match workload.scenario {
        WorkloadScenario::Restart => {
            format!("{:.1} % fetched again", median(|it| it.surplus_copies) * 100.0)
        }
        WorkloadScenario::Update if workload.artifact.is_none() => {
            format!("{received:.2} × the change per host")
        }
        WorkloadScenario::Zones => {
            format!("{:.2} copies between the zones", median(|it| it.cross_zone_copies))
        }
        _ if matches!(tool, TransferTool::Baton | TransferTool::Baseline) => {
            let [seed, receiver] = [median(|it| it.memory_mib[0]), median(|it| it.memory_mib[1])];
            format!("MiB of memory: seed {seed:.0}, receiver {receiver:.0}")
        }
        _ => String::new(),
    };
    let seed_copies =
        workload.artifact.is_none().then(|| format!("{:.2}", median(|it| it.seed_copies)));
    println!(
        "| {} | {tool} | {seconds:.2} | {:.2} | {:.3} | {} | {:.2} | {} | {:.1} | {besides} |",
        workload.full_name(),
        median(|it| it.seeding),
        median(|it| it.wire_mb),
        workload.lower_bound().map_or(String::new(), |bound| format!("{:.2}", seconds / bound)),
        median(|it| it.last / it.median),
        seed_copies.unwrap_or_default(),
        median(|it| it.cpu_time),
    );
}
