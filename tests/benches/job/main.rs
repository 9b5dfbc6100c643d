//! Measures how long a user waits for `baton deploy`, on booted servers and in comparison with
//! other tools: `cargo bench -p baton-tests --bench job -- WORK`, as root. The results are only
//! printed.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod artifacts;
mod daily;
mod files;
mod fleet;
mod growth;
mod latency;
mod rolling;
mod servers;
mod steps;
mod upload;

use clap::{Parser, Subcommand};

/// Time deployments on booted servers.
#[derive(Parser)]
struct Arguments {
    #[command(subcommand)]
    work: Benchmark,
    /// Number of runs. The median of each figure is printed.
    #[arg(long, global = true, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..100))]
    runs: u32,
    /// Leave the other tool out.
    #[arg(long, global = true)]
    alone: bool,
    /// Flag that `cargo bench` adds.
    #[arg(long, global = true, hide = true)]
    bench: bool,
}

#[derive(Subcommand)]
enum Benchmark {
    /// A changed line of a project on a laptop, step by step, beside rsync and ssh.
    Daily(daily::DailyOptions),
    /// A rolling deployment behind HAProxy and under load, beside Ansible.
    Rolling(rolling::RollingOptions),
    /// An update of many small files, or of a large one, until they are in service, beside rsync.
    Files(files::FilesOptions),
    /// The bytes that real artifacts take from a laptop or a CI runner, beside rsync.
    Artifacts(artifacts::ArtifactsOptions),
    /// Real artifacts from a laptop to twenty servers, beside aria2 and rsync.
    Fleet,
    /// An upload from a distant CI runner, as sources and as finished files.
    Upload,
    /// The latency of a service while its server receives a release.
    Latency,
    /// Time and memory for ten times the files, bytes, groups or deployments.
    Growth(growth::GrowthOptions),
}

fn main() {
    let Arguments { work, runs, alone, .. } = Arguments::parse();
    match work {
        Benchmark::Daily(options) => daily::compare(&options, runs, alone),
        Benchmark::Rolling(options) => rolling::compare(&options, runs, alone),
        Benchmark::Files(options) => files::compare(&options, runs, alone),
        Benchmark::Growth(options) => growth::compare(&options, runs),
        Benchmark::Artifacts(options) => artifacts::compare(&options),
        Benchmark::Fleet => fleet::compare(runs, alone),
        Benchmark::Upload => upload::compare(runs),
        Benchmark::Latency => latency::measure(runs),
    }
}

fn quantile(figures: impl IntoIterator<Item = f64>, share: f64) -> f64 {
    let mut figures = Vec::from_iter(figures);
    figures.sort_by(f64::total_cmp);
    figures[(figures.len() as f64 * share) as usize]
}

fn median(figures: impl IntoIterator<Item = f64>) -> f64 {
    quantile(figures, 0.5)
}
