//! The subcommands `false-alarms` and `sensitivity`. They measure the accuracy of the error guard,
//! which rolls a release back if it fails more requests than the old one.

use std::collections::BTreeMap;
use std::ops::Range;

use anyhow::ensure;
use baton_netsim::{GuardTrial, GuardTrialOutcome};

use crate::for_each_seed;

/// Increases of the error rate that `sensitivity` tries, in thousandths.
const ERROR_RATE_INCREASES: [u64; 7] = [1_000, 500, 200, 100, 50, 20, 10];

/// Rolls out good releases, and fails if more than one in 1,000 is rolled back.
pub fn false_alarms(seeds: Range<u64>, threads: usize) -> anyhow::Result<()> {
    let outcomes = run_trials(GuardTrial::Good, seeds.clone(), threads)?;
    outcomes.iter().for_each(|(outcome, seeds)| println!("{outcome:?}: {}", seeds.len()));
    let rolled_back_seeds =
        outcomes.get(&GuardTrialOutcome::RolledBack).cloned().unwrap_or_default();
    for seed in &rolled_back_seeds {
        println!("# rolled back with --seed {seed}\n{}", GuardTrial::Good.scenario_toml(*seed));
    }
    ensure!(
        rolled_back_seeds.len() * 1_000 <= seeds.count(),
        "more than one good release in 1,000 was rolled back"
    );
    Ok(())
}

/// Prints how many bad releases the error guard stops. Tries ever smaller increases of the error
/// rate, until the guard misses at least half of them.
pub fn sensitivity(seeds: u64, threads: usize) -> anyhow::Result<()> {
    // `rate` is in requests per second, and `baseline_errors` is in thousandths.
    for (rate, baseline_errors) in [1, 10, 100].into_iter().flat_map(|rate| [(rate, 0), (rate, 20)])
    {
        print!("{rate} a second, {} % fail anyway:", baseline_errors / 10);
        for rise in ERROR_RATE_INCREASES {
            let outcomes = run_trials(
                GuardTrial::Bad {
                    requests_per_second: rate,
                    baseline_error_permille: baseline_errors,
                    added_error_permille: rise,
                },
                1..seeds + 1,
                threads,
            )?;
            let stopped = seeds - outcomes.get(&GuardTrialOutcome::Done).map_or(0, Vec::len) as u64;
            print!("  +{} %: {stopped} of {seeds}", rise / 10);
            if 2 * stopped <= seeds {
                break;
            }
        }
        println!();
    }
    Ok(())
}

/// Runs `trial` with each seed, and groups the seeds by outcome.
fn run_trials(
    trial: GuardTrial,
    seeds: Range<u64>,
    threads: usize,
) -> anyhow::Result<BTreeMap<GuardTrialOutcome, Vec<u64>>> {
    let (mut outcomes, mut failed_seed_count) = (BTreeMap::<_, Vec<_>>::new(), 0);
    for_each_seed(
        seeds,
        threads,
        |seed| trial.run(seed),
        |seed, outcome| {
            match outcome {
                Ok(outcome) => outcomes.entry(outcome).or_default().push(seed),
                Err(failure) => {
                    eprintln!("# --seed {seed}: {}\n{}", failure.reason, trial.scenario_toml(seed));
                    failed_seed_count += 1;
                }
            }
            true
        },
    );
    ensure!(
        failed_seed_count == 0,
        "{failed_seed_count} seeds broke a property; rolled back: {:?}",
        outcomes.get(&GuardTrialOutcome::RolledBack)
    );
    Ok(outcomes)
}
