//! Shrinks a failing plan to the faults that the failure needs, and builds the command line that
//! reproduces a failure.

use std::collections::BTreeSet;

use crate::faults::plan::PlanItemId;
use crate::run::seed::{SimulationFailure, SimulationOptions, run};
use baton_base::collect::CollectTree as _;

/// Maximum number of runs. Each takes a few seconds.
const RUNS_MAX: u32 = 80;

impl SimulationFailure {
    /// Returns the command that reproduces the failure in a checkout.
    pub fn replay_command(&self) -> String {
        let SimulationOptions {
            hosts,
            faults,
            two_slots,
            upgrades,
            jobs,
            site,
            churn,
            portions,
            settings,
            documents,
            once,
            mutant,
            without,
            scenario: story,
            ..
        } = &*self.options;
        let mut args = vec!["cargo run --profile simulator -p baton-netsim --".to_owned()];
        match story {
            Some(story) => {
                args.push(format!("run {} --seed {}", story.file().display(), self.seed))
            }
            None => {
                args.push(format!("replay {}", self.seed));
                args.extend(
                    (*hosts != SimulationOptions::default().hosts)
                        .then(|| format!("--hosts {hosts}")),
                );
                args.extend((!faults).then(|| "--calm".to_owned()));
                args.extend(two_slots.then(|| "--two-slots".to_owned()));
                args.extend(upgrades.then(|| "--upgrades".to_owned()));
                args.extend(jobs.then(|| "--jobs".to_owned()));
                args.extend(site.then(|| "--site".to_owned()));
                args.extend(churn.then(|| "--churn".to_owned()));
                args.extend(portions.then(|| "--portions".to_owned()));
                args.extend(settings.then(|| "--settings".to_owned()));
                args.extend(documents.then(|| "--documents".to_owned()));
                args.extend(once.then(|| "--once".to_owned()));
            }
        }
        args.extend(mutant.map(|mutant| format!("--mutant {mutant:?}")));
        if !without.is_empty() {
            let items: Vec<_> = without.iter().map(ToString::to_string).collect();
            args.push(format!("--without {}", items.join(",")));
        }
        args.join(" ")
    }

    /// Returns the name of the property that did not hold, without details.
    fn property(&self) -> String {
        let name = self.reason.split(':').next().unwrap_or_default();
        name.chars().filter(|it| !it.is_ascii_digit()).collect()
    }
}

/// Removes items from the plan as long as the same property still fails: first by halves, then by
/// quarters and so on, and finally one by one until none can be removed. This is Zeller's delta
/// debugging without the complements, because the last passes reach the same result.
pub fn shrink(failure: &SimulationFailure) -> SimulationFailure {
    let mut best = failure.clone();
    let mut left = RUNS_MAX;
    let mut size = best.plan.len().div_ceil(2);
    loop {
        let before = best.plan.len();
        best = shrink_pass(best, size, &mut left);
        match size {
            0 | 1 if left == 0 || best.plan.len() >= before => return best,
            0 | 1 => {}
            _ => size = size.div_ceil(2),
        }
    }
}

/// Tries to leave out each group of `size` items, one group at a time. `left` counts down the
/// remaining runs.
fn shrink_pass(mut best: SimulationFailure, size: usize, left: &mut u32) -> SimulationFailure {
    let items: Vec<PlanItemId> = best.plan.iter().map(|(item, _)| *item).collect();
    for some in items.chunks(size.max(1)) {
        if *left == 0 {
            break;
        }
        *left -= 1;
        best = rerun_without(&best, some).unwrap_or(best);
    }
    best
}

/// Returns the failure without `items`, if the same property breaks.
fn rerun_without(failure: &SimulationFailure, items: &[PlanItemId]) -> Option<SimulationFailure> {
    let without: BTreeSet<PlanItemId> =
        failure.options.without.iter().chain(items).copied().collect_set();
    let options = SimulationOptions { without, verbose: false, ..(*failure.options).clone() };
    run(failure.seed, &options).err().filter(|smaller| smaller.property() == failure.property())
}

#[cfg(test)]
mod tests {
    use baton_base::mutant::Mutant;

    use super::*;

    #[test]
    fn replay_command_includes_all_options_of_the_run() {
        let without = ["1.2", "3.1"].map(|item| item.parse().unwrap()).into();
        let mutant = Some(Mutant::CapIgnored);
        let options = Box::new(SimulationOptions {
            hosts: 7,
            mutant,
            without,
            ..SimulationOptions::default()
        });
        let failure = SimulationFailure {
            seed: 17,
            options,
            reason: "cap: 3 are down".to_owned(),
            tail: Vec::new(),
            plan: Vec::new(),
            picture: None,
        };
        let command = "cargo run --profile simulator -p baton-netsim -- replay 17 --hosts 7 --mutant CapIgnored \
                       --without 1.2,3.1";
        assert_eq!(failure.replay_command(), command);
    }

    #[test]
    fn shrunk_plan_is_minimal_and_breaks_the_same_property() {
        let options = SimulationOptions {
            hosts: 5,
            mutant: Some(Mutant::CapIgnored),
            ..SimulationOptions::default()
        };
        let failure = (1..9).find_map(|seed| run(seed, &options).err()).unwrap();
        let least = shrink(&failure);
        assert_eq!(least.property(), failure.property());
        assert!(least.plan.len() <= failure.plan.len());
        let again = run(least.seed, &least.options).unwrap_err();
        assert_eq!(again, least);
        for (item, _) in &least.plan {
            assert!(rerun_without(&least, &[*item]).is_none());
        }
    }
}
