//! Generated scenarios that measure the error guard, which stops a release that fails more requests
//! than the old one. They measure how often it blames a good release, and how small an increase of
//! the error rate it detects.

use baton_base::rng::Rng;

use crate::invariants::users::PAUSED;
use crate::run::scenario::{RolloutOutcome, Scenario};
use crate::run::seed::{SimulationFailure, SimulationOptions, run};

/// Seconds that a rollout takes for each server.
const SECONDS_PER_SERVER: u64 = 17;

/// Kind of trial: the rollout of a good or of a bad release.
#[derive(Clone, Copy, Debug)]
pub enum GuardTrial {
    /// A good release on 2 to 8 servers, at 1 to 200 requests a second, of which up to 10 % fail.
    /// Each of these happens with half of the seeds: bursts of errors, one bad server, a database
    /// outage, and a reload of the balancer.
    Good,
    /// A bad release on eight servers.
    Bad {
        /// Requests per second.
        requests_per_second: u64,
        /// Share of requests that fail with any release, in thousandths.
        baseline_error_permille: u64,
        /// Additional share of requests that fail with the bad release, in thousandths.
        added_error_permille: u64,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum GuardTrialOutcome {
    /// The rollout has finished without intervention.
    Done,
    /// The error guard has paused the rollout, and an admin has resumed it.
    Paused,
    /// The rollout was rolled back, for any reason.
    RolledBack,
}

impl GuardTrial {
    /// Generates the scenario for `seed`, as TOML.
    pub fn scenario_toml(self, seed: u64) -> String {
        let common_settings = |servers: u64, release| {
            let hosts = servers + 1;
            format!(
                "about = \"\"\nhosts = {hosts}\nwitness = true\nbalancer = {servers}\ncap = 1\nreleases = [\"{release}\"]\n[users]\nbefore = 75.0\n"
            )
        };
        if let Self::Bad {
            requests_per_second: rate,
            baseline_error_permille: errors,
            added_error_permille: rise,
        } = self
        {
            return common_settings(8, "errs")
                + &format!("rate = {rate}\nerrors = {errors}\nrelease_errors = {rise}\n");
        }
        let mut rng = Rng::new(seed);
        let servers = rng.pick(&[2, 2, 3, 4, 8]).copied().unwrap_or_default();
        let rate = rng.pick(&[1, 10, 50, 100, 200]).copied().unwrap_or_default();
        // From 0 to 100 thousandths, and 0 for a fifth of the seeds.
        let error_permille = rng.below(125).saturating_sub(24);
        let mut text = common_settings(servers, "good")
            + &format!("rate = {rate}\nerrors = {error_permille}\n");
        if rng.chance(1, 2) {
            text += &format!("bad_server = [{}, {}]\n", rng.below(servers), 50 + rng.below(951));
        }
        let burst_count = if rng.chance(1, 2) { 1 + rng.below(3) } else { 0 };
        let mut faults: Vec<_> = (0..burst_count)
            .map(|_| {
                format!(
                    "\"burst\"\npermille = {}\nwait = {}.0",
                    100 + rng.below(901),
                    1 + rng.below(15)
                )
            })
            .collect();
        faults.extend(
            rng.chance(1, 2).then(|| format!("\"database-down\"\nwait = {}.0", 1 + rng.below(60))),
        );
        faults.extend(rng.chance(1, 2).then(|| "\"reload\"".to_owned()));
        for fault in faults {
            text += &format!(
                "[[fault]]\nat = {}.{}\nkind = {fault}\n",
                rng.below(servers * SECONDS_PER_SERVER),
                rng.below(10)
            );
        }
        text
    }

    /// Runs the trial with one seed.
    ///
    /// # Errors
    /// The simulation violated an invariant.
    pub fn run(self, seed: u64) -> Result<GuardTrialOutcome, SimulationFailure> {
        let tally = run(
            seed,
            &SimulationOptions::for_scenario(Scenario::built_in("", &self.scenario_toml(seed))),
        )?
        .tally;
        Ok(
            match (
                tally.rollouts.contains_key(RolloutOutcome::RolledBack.name()),
                tally.notable_events.contains_key(PAUSED),
            ) {
                (true, _) => GuardTrialOutcome::RolledBack,
                (false, true) => GuardTrialOutcome::Paused,
                (false, false) => GuardTrialOutcome::Done,
            },
        )
    }
}
