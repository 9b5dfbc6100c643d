//! Measures how long files take from a seed to all receivers, with baton and with other tools:
//! `cargo bench -p baton-tests --bench distribution`, as root. The results are only printed.
//!
//! The clock starts when the files lie on the seed, so it includes cutting and hashing. Daemons run already. Each copy is
//! compared with the files afterwards.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod measurement;
mod site;
mod tools;
mod work;

use std::path::PathBuf;

use clap::Parser;
use measurement::{Measured, measure};
use tools::Tool;
use work::{Case, HUGE, WORKS, Work};

/// Compare the distribution of baton with other tools, and with the theoretical bound.
#[derive(Parser)]
struct Arguments {
    /// Measure only these.
    #[arg(value_parser = WORKS.map(|work| work.name))]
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
    let is_wanted = |work: &&Work| match arguments.works.as_slice() {
        [] => work.name != HUGE,
        names => names.iter().any(|it| it == work.name),
    };
    for work in WORKS.iter().filter(is_wanted) {
        let others = work.others.iter().filter(|tool| tool.is_installed());
        let others = others.map(|tool| (*tool, arguments.other_runs.unwrap_or(arguments.runs)));
        for (tool, count) in [(Tool::Baton, arguments.runs)].into_iter().chain(others) {
            let once = |_| measure(work, tool, &arguments.directory, &arguments.congestion);
            if count > 0 {
                print(work, tool, &(0..count).map(once).collect::<Vec<_>>());
            }
        }
    }
}

fn print(work: &Work, tool: Tool, runs: &[Measured]) {
    let median = |figure: fn(&Measured) -> f64| {
        let mut figures: Vec<_> = runs.iter().map(figure).collect();
        figures.sort_by(f64::total_cmp);
        figures[figures.len() / 2]
    };
    let (seconds, received) = (median(|it| it.last), median(|it| it.received_copies));
    let besides = match work.case {
        Case::Restart => format!("{:.1} % fetched again", median(|it| it.surplus_copies) * 100.0),
        Case::Update => format!("{received:.2} × the change per host"),
        Case::Zones => format!("{:.2} copies between the zones", median(|it| it.crossed_copies)),
        _ if tool == Tool::Baton => format!("{:.0} MiB of memory", median(|it| it.memory_mib)),
        _ => String::new(),
    };
    println!(
        "| {} | {tool} | {seconds:.1} | {:.1} | {} | {:.2} | {:.2} | {:.1} | {besides} |",
        work.name,
        median(|it| it.seeding),
        work.bound().map_or(String::new(), |bound| format!("{:.2}", seconds / bound)),
        median(|it| it.last / it.median),
        median(|it| it.seed_copies),
        median(|it| it.processor),
    );
}
