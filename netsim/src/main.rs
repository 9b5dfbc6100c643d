//! Command line of the simulator.

mod guard_commands;

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;

use anyhow::{Context as _, bail};
use baton_base::mutant::Mutant;
use baton_netsim::{
    MUTANTS, PlanItemId, ScaleOptions, Scenario, SimulationFailure, SimulationOptions,
    SimulationSummary, SimulationTally, options_for, run, scale, shrink,
};
use clap::{Parser, Subcommand, ValueEnum};

/// Thousands of simulated nodes make millions of small allocations on several threads, which this
/// allocator handles well.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Simulates a mesh with a virtual clock. One seed determines everything that happens.
#[derive(Parser)]
struct Args {
    #[command(subcommand)]
    command: Command,
    /// Number of hosts. Defaults to 20, and for `mutants` to the number that shows each mistake best.
    #[arg(long, global = true)]
    hosts: Option<usize>,
    /// Run without faults.
    #[arg(long, global = true)]
    calm: bool,
    /// Give the hosts two slots, for restarts side by side and blue-green rollouts.
    #[arg(long, global = true)]
    two_slots: bool,
    /// Begin at the lowest level, and upgrade and downgrade the daemons at any moment.
    #[arg(long, global = true)]
    upgrades: bool,
    /// Give the releases a job that is due each minute.
    #[arg(long, global = true, conflicts_with = "upgrades")]
    jobs: bool,
    /// Deploy a site of files on the same hosts, in a group of its own.
    #[arg(long, global = true, conflicts_with_all = ["upgrades", "two_slots"])]
    site: bool,
    /// Change a secret of the group during the faults.
    #[arg(long, global = true, conflicts_with = "upgrades")]
    settings: bool,
    /// Change the ports of the group during the faults, and take a server out of it.
    #[arg(long, global = true, conflicts_with_all = ["upgrades", "site", "settings", "churn"])]
    documents: bool,
    /// Upgrade and patch all servers in turn, during the faults.
    #[arg(long, global = true, conflicts_with = "upgrades")]
    turns: bool,
    /// Give the releases a worker that runs once in the group.
    #[arg(long, global = true, conflicts_with = "upgrades")]
    once: bool,
    /// Let servers come and go, behind a balancer. Odd seeds have no operators.
    #[arg(long, global = true, conflicts_with_all = ["upgrades", "site"])]
    churn: bool,
    /// Let seeds send portions before they announce a release.
    #[arg(long, global = true)]
    portions: bool,
    /// Let links be missing for good: a star, two cliques, hosts behind NAT, or one-way loss.
    #[arg(long, global = true, conflicts_with_all = ["upgrades", "churn"])]
    topologies: bool,
    /// Let disks hang or fail until an admin must repair them, and let states be damaged.
    #[arg(long, global = true, conflicts_with = "upgrades")]
    disks: bool,
    /// Seeds to run in parallel, or threads for a large mesh. Defaults to the number of processors.
    #[arg(long, global = true)]
    threads: Option<usize>,
    /// Output format of the totals.
    #[arg(short, long, global = true, default_value = "text")]
    output: Format,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Format {
    Text,
    Json,
}

#[derive(Subcommand)]
enum Command {
    /// Run many seeds, and stop at the first one that breaks a property.
    Explore {
        /// Number of seeds to run.
        #[arg(long)]
        seeds: u64,
        /// First seed to run.
        #[arg(long, default_value_t = 1)]
        from: u64,
        /// Continue after a failure.
        #[arg(long)]
        keep_going: bool,
        /// Deliberate mistake to make, as named by `mutants`.
        #[arg(long, value_parser = parse_mutant)]
        mutant: Option<Mutant>,
    },
    /// Make each deliberate mistake, and count the seeds until it is caught.
    Mutants {
        /// Maximum number of seeds to try for each mistake.
        #[arg(long, default_value_t = 100)]
        seeds: u64,
    },
    /// Roll out good releases under errors that have other causes, and count those that are stopped.
    FalseAlarms {
        /// Number of rollouts.
        #[arg(long, default_value_t = 5_000)]
        seeds: u64,
        /// First seed to run.
        #[arg(long, default_value_t = 1)]
        from: u64,
    },
    /// Roll out releases that fail some requests, and count those that are stopped.
    Sensitivity {
        /// Number of rollouts for each rate and share.
        #[arg(long, default_value_t = 20)]
        seeds: u64,
    },
    /// Run one seed and print what happens.
    Replay {
        /// Seed to run.
        seed: u64,
        /// Print only the hashes of the run.
        #[arg(long)]
        quiet: bool,
        /// Items of the fault plan to leave out, for example `1.3,2.7`.
        #[arg(long, value_delimiter = ',')]
        without: Vec<PlanItemId>,
        /// Deliberate mistake to make, as named by `mutants`.
        #[arg(long, value_parser = parse_mutant)]
        mutant: Option<Mutant>,
        /// SVG file to write a picture of the run to.
        #[arg(long)]
        picture: Option<PathBuf>,
        /// If the run fails, also leave out all faults that the failure does not need.
        #[arg(long)]
        shrink: bool,
    },
    /// Run a large mesh without faults: distribute 1 GiB, roll it out at 1 %, and measure both.
    Scale {
        /// Number of nodes. Several meshes are run one after the other.
        #[arg(long, value_delimiter = ',', default_value = "20,100,1000")]
        nodes: Vec<usize>,
        /// Seed of the run.
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// Simulate in full detail, which is slow: events happen at any time, links are shared anew with each chunk,
        /// and nodes announce chunks as often as real daemons.
        #[arg(long)]
        full: bool,
        /// Measure only the first seconds of the rollout, in virtual time. A whole one of 10,000 nodes takes long to simulate.
        #[arg(long)]
        rollout_seconds: Option<u64>,
    },
    /// Run a scenario from a file, for example from `netsim/scenarios/`.
    Run {
        /// Scenario file to run.
        scenario: PathBuf,
        /// Seed for everything that the scenario leaves open
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// Faults of the scenario to leave out, for example `0.1,0.3`.
        #[arg(long, value_delimiter = ',')]
        without: Vec<PlanItemId>,
        /// Deliberate mistake to make, as named by `mutants`.
        #[arg(long, value_parser = parse_mutant)]
        mutant: Option<Mutant>,
        /// SVG file to write a picture of the run to.
        #[arg(long)]
        picture: Option<PathBuf>,
    },
}

fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    let hosts = args.hosts.unwrap_or(SimulationOptions::default().hosts);
    let options = SimulationOptions {
        hosts,
        faults: !args.calm,
        two_slots: args.two_slots,
        upgrades: args.upgrades,
        jobs: args.jobs,
        site: args.site,
        settings: args.settings,
        documents: args.documents,
        turns: args.turns,
        once: args.once,
        churn: args.churn,
        portions: args.portions,
        topologies: args.topologies,
        disks: args.disks,
        ..SimulationOptions::default()
    };
    let processors = || std::thread::available_parallelism().map_or(1, usize::from);
    let threads = args.threads.unwrap_or_else(processors);
    match args.command {
        Command::Explore { seeds, from, keep_going, mutant } => {
            let options = SimulationOptions { mutant, ..options };
            explore(&options, from..from + seeds, threads, keep_going, args.output)
        }
        Command::FalseAlarms { seeds, from } => {
            guard_commands::false_alarms(from..from + seeds, threads)
        }
        Command::Sensitivity { seeds } => guard_commands::sensitivity(seeds, threads),
        Command::Mutants { seeds } => run_mutants(&options, args.hosts, seeds, threads),
        Command::Replay { seed, quiet, without, mutant, picture, shrink: should_shrink } => {
            let without = BTreeSet::from_iter(without);
            let options = SimulationOptions {
                omitted_items: without,
                mutant,
                picture: picture.is_some(),
                ..options
            };
            let is_verbose = !quiet && !should_shrink;
            match run_and_draw(
                seed,
                SimulationOptions { verbose: is_verbose, ..options.clone() },
                picture.as_deref(),
            )? {
                Ok(summary) if quiet => println!("{}", summary.trace),
                Ok(summary) => print_total(&summary.tally),
                Err(failure) => {
                    if should_shrink {
                        print_failure(&shrink(&failure));
                    }
                    bail!("seed {seed}: {}", failure.reason);
                }
            }
            Ok(())
        }
        Command::Scale { nodes, seed, full, rollout_seconds } => {
            let rollout_limit = rollout_seconds.map(std::time::Duration::from_secs);
            let meshes = nodes.into_iter().map(|nodes| ScaleOptions {
                nodes,
                seed,
                has_full_fidelity: full,
                threads,
                rollout_limit,
            });
            measure_meshes(meshes, args.output)
        }
        Command::Run { scenario, seed, without, mutant, picture } => {
            let loaded_scenario = Scenario::open(&scenario)
                .with_context(|| format!("{} cannot be read", scenario.display()))?;
            println!("{}", loaded_scenario.about);
            let options = SimulationOptions::for_scenario(loaded_scenario);
            let (without, wants_picture) = (BTreeSet::from_iter(without), picture.is_some());
            let options = SimulationOptions {
                verbose: true,
                omitted_items: without,
                mutant,
                picture: wants_picture,
                ..options
            };
            match run_and_draw(seed, options, picture.as_deref())? {
                Ok(summary) => print_total(&summary.tally),
                Err(failure) => bail!("{}", failure.reason),
            }
            Ok(())
        }
    }
}

fn parse_mutant(name: &str) -> Result<Mutant, String> {
    let has_name = |mutant: &&Mutant| format!("{mutant:?}").eq_ignore_ascii_case(name);
    let names = || MUTANTS.map(|mutant| format!("{mutant:?}")).join(", ");
    MUTANTS.iter().find(has_name).copied().ok_or_else(|| format!("it is one of {}", names()))
}

/// Runs one seed, and writes its picture even if the run fails.
fn run_and_draw(
    seed: u64,
    options: SimulationOptions,
    picture: Option<&Path>,
) -> anyhow::Result<Result<SimulationSummary, SimulationFailure>> {
    let outcome = run(seed, &options);
    let svg = match &outcome {
        Ok(summary) => &summary.picture,
        Err(failure) => &failure.picture,
    };
    if let Some((file, svg)) = picture.zip(svg.as_ref()) {
        std::fs::write(file, svg)?;
    }
    Ok(outcome)
}

/// Calls `work` for each seed, on several threads, and passes each result to `on_result` as soon as
/// it is ready. Stops when `on_result` returns `false`.
fn for_each_seed<T: Send>(
    seeds: Range<u64>,
    threads: usize,
    work: impl Fn(u64) -> T + Sync,
    mut on_result: impl FnMut(u64, T) -> bool,
) {
    let next_seed = AtomicU64::new(seeds.start);
    // The channel is bounded, so that no thread works far ahead of a result that ends the loop.
    let (sender, receiver) = mpsc::sync_channel(threads);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            let (sender, next, work, end) = (sender.clone(), &next_seed, &work, seeds.end);
            scope.spawn(move || {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= end || sender.send((seed, work(seed))).is_err() {
                        return;
                    }
                }
            });
        }
        drop(sender);
        for (seed, outcome) in receiver {
            if !on_result(seed, outcome) {
                // Start no more seeds, but wait for the lower ones that already run: the lowest
                // failure counts.
                next_seed.store(seeds.end, Ordering::Relaxed);
            }
        }
    });
}

fn explore(
    options: &SimulationOptions,
    seeds: Range<u64>,
    threads: usize,
    keep_going: bool,
    format: Format,
) -> anyhow::Result<()> {
    let started = std::time::Instant::now();
    let mut failures: Vec<SimulationFailure> = Vec::new();
    let mut total = SimulationTally::default();
    for_each_seed(
        seeds,
        threads,
        |seed| run(seed, options),
        |seed, outcome| {
            match outcome {
                Ok(summary) => {
                    if format == Format::Text {
                        println!("{}", format_summary(seed, &summary));
                    }
                    total.add(&summary.tally);
                }
                Err(failure) => {
                    eprintln!("{seed}: FAILED: {}", failure.reason);
                    failures.push(failure);
                }
            }
            keep_going || failures.is_empty()
        },
    );
    match format {
        Format::Text => {
            let took = started.elapsed().as_secs_f64();
            println!("{took:.0} s, {:.2} seeds a second", total.seeds as f64 / took);
            print_total(&total);
        }
        Format::Json => println!("{}", serde_json::to_string_pretty(&total)?),
    }
    failures.sort_by_key(|failure| failure.seed);
    let Some(first_failure) = failures.first() else { return Ok(()) };
    if !keep_going {
        print_failure(&shrink(first_failure));
    }
    let failed_seeds: Vec<_> = failures.iter().map(|failure| failure.seed).collect();
    bail!(
        "{} of {} seeds broke a property: {failed_seeds:?}",
        failures.len(),
        total.seeds + failed_seeds.len() as u64
    )
}

fn format_summary(seed: u64, summary: &SimulationSummary) -> String {
    format!(
        "{seed}: ok, {:.0?} of virtual time, joined {:.1?}, first {:.1?}, later {:.1?}, {} faults, {} permits, {}{}",
        summary.tally.time,
        summary.join_duration,
        summary.rollout_durations[0],
        summary.rollout_durations[1],
        summary.tally.faults.values().sum::<u64>(),
        summary.tally.permits,
        format_counts(&summary.tally.rollouts),
        format_job_counts(&summary.tally),
    )
}

/// Formats the counts of job runs. Returns an empty string if the releases have no job.
fn format_job_counts(tally: &SimulationTally) -> String {
    match (tally.runs_started, tally.runs_left_out) {
        (0, 0) => String::new(),
        (started, left_out) => {
            format!(", {started} runs of the job started and {left_out} left out")
        }
    }
}

fn format_counts<'a>(counts: impl IntoIterator<Item = (&'a &'static str, &'a u64)>) -> String {
    let parts = counts.into_iter().map(|(kind, count)| format!("{count} {kind}"));
    parts.collect::<Vec<_>>().join(", ")
}

fn print_total(total: &SimulationTally) {
    println!(
        "{} seeds; {:.1} hours of virtual time, {} records in the traces, {} permits{}",
        total.seeds,
        total.time.as_secs_f64() / 3600.0,
        total.events,
        total.permits,
        format_job_counts(total),
    );
    println!("rollouts that the log remembers: {}", format_counts(&total.rollouts));
    println!("answers: {}", format_counts(&total.responses));
    println!("faults, {} in all:", total.faults.values().sum::<u64>());
    for (kind, count) in &total.faults {
        println!("{count:>9} {kind}");
    }
    for (label, counts) in [
        ("in vain", &total.faults_without_effect),
        ("not noticed", &total.unnoticed_problems),
        ("runs with", &total.notable_events),
        ("triggered actions", &total.triggered_actions),
    ] {
        if !counts.is_empty() {
            println!("{label}: {}", format_counts(counts));
        }
    }
}

/// Tries up to `seeds` seeds for each mutant (a deliberate bug in the daemon). Fails if a mutant is
/// not caught.
fn run_mutants(
    options: &SimulationOptions,
    hosts: Option<usize>,
    seeds: u64,
    threads: usize,
) -> anyhow::Result<()> {
    let mut missed_count = 0_u64;
    for mutant in MUTANTS {
        let recommended_options = options_for(mutant);
        let (hosts, two_slots) = (
            hosts.unwrap_or(recommended_options.hosts),
            options.two_slots || recommended_options.two_slots,
        );
        let upgrades = options.upgrades || recommended_options.upgrades;
        let options = match recommended_options.scenario {
            // A scenario names its own mesh.
            Some(_) => SimulationOptions { mutant: Some(mutant), ..recommended_options },
            None => SimulationOptions {
                mutant: Some(mutant),
                hosts,
                two_slots,
                upgrades,
                site: options.site || recommended_options.site,
                settings: options.settings || recommended_options.settings,
                documents: options.documents || recommended_options.documents,
                once: options.once || recommended_options.once,
                portions: options.portions || recommended_options.portions,
                topologies: options.topologies || recommended_options.topologies,
                ..options.clone()
            },
        };
        let options_without_mutant = SimulationOptions { mutant: None, ..options.clone() };
        // A seed that also fails without the mutant has found a different bug.
        let catch =
            |seed| run(seed, &options).err().filter(|_| run(seed, &options_without_mutant).is_ok());
        let mut caught: Vec<SimulationFailure> = Vec::new();
        for_each_seed(1..seeds + 1, threads, catch, |_, failure| {
            caught.extend(failure);
            caught.is_empty()
        });
        match caught.into_iter().min_by_key(|failure| failure.seed) {
            Some(failure) => {
                println!("{mutant:?}: caught by seed {}: {}", failure.seed, failure.reason);
                println!("  {}", failure.replay_command());
            }
            None => {
                missed_count += 1;
                println!("{mutant:?}: NOT caught by {seeds} seeds");
            }
        }
    }
    if missed_count > 0 {
        bail!("{missed_count} mistakes were not caught");
    }
    Ok(())
}

fn measure_meshes(
    meshes: impl Iterator<Item = ScaleOptions>,
    format: Format,
) -> anyhow::Result<()> {
    if format == Format::Text {
        println!(
            "{:>6} {:>9} {:>7} {:>6} {:>11} {:>4} {:>9} {:>9} {:>9} {:>10} {:>7} {:>5} {:>7}",
            "nodes",
            "spread s",
            "/bound",
            "zones",
            "frames/node",
            "cap",
            "rollout s",
            "/restarts",
            "leader/s",
            "leader B/s",
            "node/s",
            "down",
            "took s",
        );
    }
    for mesh in meshes {
        let (nodes, started) = (mesh.nodes, std::time::Instant::now());
        let results = scale(mesh, &|line| eprintln!("{nodes} nodes: {line}"))
            .map_err(|reason| anyhow::anyhow!("{nodes} nodes: {reason}"))?;
        match format {
            Format::Json => println!("{}", serde_json::to_string(&results)?),
            Format::Text => println!(
                "{:>6} {:>9.1} {:>7.3} {:>6.2} {:>11.0} {:>4} {:>9.1} {:>9.3} {:>9.0} {:>10.0} {:>7.1} {:>5} {:>7.0}",
                results.nodes,
                results.distribution_s,
                results.over_bound,
                results.copies_between_zones,
                results.frames_per_node,
                results.cap,
                results.rollout_s,
                results.over_restarts,
                results.leader_frames_per_s,
                results.leader_bytes_per_s,
                results.node_frames_per_s,
                results.most_down,
                started.elapsed().as_secs_f64(),
            ),
        }
    }
    Ok(())
}

/// Prints a failure: its reason, the command that reproduces it, the faults that it needs, and the
/// last events.
fn print_failure(failure: &SimulationFailure) {
    println!("{}: FAILED: {}", failure.seed, failure.reason);
    println!("replay: {}", failure.replay_command());
    println!("its plan:");
    for (item, text) in &failure.plan {
        println!("{item:>5} {text}");
    }
    println!("the last of what happened:");
    for line in &failure.tail {
        println!("  {line}");
    }
}
