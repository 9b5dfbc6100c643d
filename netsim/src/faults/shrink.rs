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
            topologies,
            disks,
            settings,
            documents,
            turns,
            once,
            mutant,
            omitted_items: without,
            scenario,
            ..
        } = &*self.options;
        let mut args = vec!["cargo run --profile simulator -p baton-netsim --".to_owned()];
        match scenario {
            Some(scenario) => {
                args.push(format!("run {} --seed {}", scenario.file().display(), self.seed))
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
                args.extend(topologies.then(|| "--topologies".to_owned()));
                args.extend(disks.then(|| "--disks".to_owned()));
                args.extend(settings.then(|| "--settings".to_owned()));
                args.extend(documents.then(|| "--documents".to_owned()));
                args.extend(turns.then(|| "--turns".to_owned()));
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
    let mut smallest_failure = failure.clone();
    let mut runs_left = RUNS_MAX;
    let mut group_size = smallest_failure.plan.len().div_ceil(2);
    loop {
        let previous_len = smallest_failure.plan.len();
        smallest_failure = shrink_pass(smallest_failure, group_size, &mut runs_left);
        match group_size {
            0 | 1 if runs_left == 0 || smallest_failure.plan.len() >= previous_len => {
                return smallest_failure;
            }
            0 | 1 => {}
            _ => group_size = group_size.div_ceil(2),
        }
    }
}

/// Tries to leave out each group of `group_size` items, one group at a time. `runs_left` counts
/// down the remaining runs.
fn shrink_pass(
    mut smallest_failure: SimulationFailure,
    group_size: usize,
    runs_left: &mut u32,
) -> SimulationFailure {
    let items: Vec<PlanItemId> = smallest_failure.plan.iter().map(|(item, _)| *item).collect();
    for item_group in items.chunks(group_size.max(1)) {
        if *runs_left == 0 {
            break;
        }
        *runs_left -= 1;
        smallest_failure = rerun_without(&smallest_failure, item_group).unwrap_or(smallest_failure);
    }
    smallest_failure
}

/// Returns the failure without `items`, if the same property breaks.
fn rerun_without(failure: &SimulationFailure, items: &[PlanItemId]) -> Option<SimulationFailure> {
    let without: BTreeSet<PlanItemId> =
        failure.options.omitted_items.iter().chain(items).copied().collect_set();
    let options =
        SimulationOptions { omitted_items: without, verbose: false, ..(*failure.options).clone() };
    run(failure.seed, &options)
        .err()
        .filter(|new_failure| new_failure.property() == failure.property())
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
            omitted_items: without,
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
