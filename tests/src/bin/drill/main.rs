//! The drill is a randomized end-to-end test: `cargo run --profile fast --bin drill -- --seed 1`.
//!
//! A simulated operator runs baton commands on booted servers while faults are injected and
//! simulated users browse a shop. A judge compares what the users get with what baton reports. See
//! docs/testing.md.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod advice;
mod environment;
mod judge;
mod operator;
mod plan;
mod project;
mod run;
mod terminal;
mod users;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use clap::Parser;

use plan::{DrillPlan, to_line};
use run::DrillCounts;
use terminal::DrillTerminal;

/// No further seed starts if less than this time is left.
const SEED_TIME_MIN: Duration = Duration::from_secs(150);

/// Runs an operator's commands and faults on booted servers, and judges by what the users get.
#[derive(Debug, Parser)]
struct Arguments {
    /// First seed. The following ones are taken in turn
    #[arg(long, required_unless_present = "files", conflicts_with = "files")]
    seed: Option<u32>,
    /// Most seeds to take
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    seeds: u32,
    /// Least number of steps of each seed
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u16).range(..=1000))]
    steps: u16,
    /// Labs at the same time
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=16))]
    labs: u8,
    /// Minutes after which no further step of a seed begins. A file always runs to its end
    #[arg(long, default_value_t = 12, value_parser = clap::value_parser!(u64).range(1..=45))]
    minutes: u64,
    /// Directory for the steps, the transcript and the journals of each drill
    #[arg(long, default_value = "target/drill")]
    into: PathBuf,
    /// Files with a setup and its steps, instead of seeds
    files: Vec<PathBuf>,
}

fn main() -> Result<ExitCode, String> {
    let arguments = Arguments::parse();
    let seeds = arguments
        .seed
        .into_iter()
        .flat_map(|first| (u64::from(first)..).take(arguments.seeds as usize));
    let seeded = seeds
        .map(|seed| (format!("seed-{seed}"), DrillPlan::from_seed(seed, arguments.steps.into())));
    let from_files =
        arguments.files.iter().map(|file| read_plan(file)).collect::<Result<Vec<_>, _>>()?;
    if BTreeSet::from_iter(from_files.iter().map(|(name, _)| name)).len() < from_files.len() {
        return Err("two files have the same name, and would share a directory".to_owned());
    }
    let (plans, results) = (Mutex::new(seeded.chain(from_files)), Mutex::new(Vec::new()));
    let (began, time) = (Instant::now(), Duration::from_secs(60 * arguments.minutes));
    let next = || plans.lock().unwrap().next();
    let worker = || {
        while let Some((name, plan)) = next() {
            let result = run_and_report(
                &name,
                &plan,
                &arguments.into.join(&name),
                arguments.seed.map(|_| began + time),
            );
            results.lock().unwrap().push(result);
            if arguments.seed.is_some() && began.elapsed() + SEED_TIME_MIN > time {
                break;
            }
        }
    };
    std::thread::scope(|scope| (0..arguments.labs).for_each(|_| _ = scope.spawn(worker)));

    let results = results.into_inner().unwrap();
    let sum =
        |of: fn(&DrillCounts) -> usize| results.iter().map(|(counts, _)| of(counts)).sum::<usize>();
    let failed = results.iter().filter(|(_, has_passed)| !has_passed).count();
    let (commands, faults, requests) =
        (sum(|counts| counts.commands), sum(|counts| counts.faults), sum(|counts| counts.requests));
    println!(
        "{failed} of {} drills failed: {commands} commands, {faults} faults, {requests} requests, in {:.0?}",
        results.len(),
        began.elapsed()
    );
    Ok(if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn read_plan(file: &Path) -> Result<(String, DrillPlan), String> {
    let plan = std::fs::read_to_string(file)
        .map_err(|error| error.to_string())
        .and_then(|text| DrillPlan::parse(&text));
    let name = format!("file-{}", file.file_stem().unwrap_or_default().display());
    Ok((name, plan.map_err(|reason| format!("{}: {reason}", file.display()))?))
}

/// Runs one plan, prints its result, and returns whether it has passed.
fn run_and_report(
    name: &str,
    plan: &DrillPlan,
    directory: &Path,
    deadline: Option<Instant>,
) -> (DrillCounts, bool) {
    std::fs::create_dir_all(directory).unwrap();
    let steps = directory.join(format!("{name}.jsonl"));
    std::fs::write(&steps, plan.to_text()).unwrap();
    let (terminal, mut counts) =
        (DrillTerminal::open(&directory.join("transcript")), DrillCounts::default());
    let result = run::run_drill(plan, &terminal, directory, deadline, &mut counts);
    let DrillCounts { commands, faults, skipped_steps: left, requests, failed } = counts;
    let summary = format!(
        "{name} {}: {commands} commands, {faults} faults, {failed} of {requests} requests failed",
        to_line(&plan.setup)
    );
    match &result {
        Ok(()) if left > 0 => println!("{summary}: passed, without time for its last {left} steps"),
        Ok(()) => println!("{summary}: passed"),
        Err(reason) => println!(
            "{summary}\n{}\n{name} {reason}\nIts transcript and journals are in {}. To run it again: drill {}\n",
            terminal.commands(),
            directory.display(),
            steps.display()
        ),
    }
    (counts, result.is_ok())
}
