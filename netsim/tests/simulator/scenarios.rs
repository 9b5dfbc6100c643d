//! Runs the files in `scenarios/`. Each must end with the outcome that it states, whatever the
//! seed.

use core::time::Duration;
use std::path::{Path, PathBuf};

use baton_base::mutant::Mutant;
use baton_netsim::{Scenario, SimulationOptions, SimulationSummary, options_for, run};

/// Number of seeds with which each scenario runs.
const SEEDS: u64 = 3;

fn scenario_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios")
}

fn run_scenario(path: &Path, seed: u64) -> SimulationSummary {
    let scenario = Scenario::parse(&std::fs::read_to_string(path).unwrap());
    let scenario = scenario.unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let options = SimulationOptions { picture: true, ..SimulationOptions::for_scenario(scenario) };
    run(seed, &options)
        .unwrap_or_else(|failure| panic!("{}, seed {seed}: {}", path.display(), failure.reason))
}

#[test]
fn every_scenario_ends_with_its_stated_outcome_with_odd_seeds() {
    run_every_scenario(1);
}

#[test]
fn every_scenario_ends_with_its_stated_outcome_with_even_seeds() {
    run_every_scenario(2);
}

fn run_every_scenario(first_seed: u64) {
    let mut ran = 0;
    for file in std::fs::read_dir(scenario_dir()).unwrap() {
        let path = file.unwrap().path();
        for seed in (first_seed..=SEEDS).step_by(2) {
            assert!(run_scenario(&path, seed).picture.unwrap().ends_with("</svg>\n"));
        }
        ran += 1;
    }
    assert!(ran >= 5, "{ran} scenarios");
}

#[test]
fn scenario_mutants_break_the_expected_rule() {
    for (mutant, message) in [
        (Mutant::ShutdownUnseen, "the balancer still sends to it"),
        (Mutant::ShutdownCutsRequests, "a request waits for its answer"),
        (Mutant::MoveForgotten, "says that it never began"),
        (Mutant::SwitchInOneStep, "before the second step"),
        (Mutant::WarmUpIgnored, "rule Warm-up"),
        (Mutant::OldEvidence, "rule Admission (evidence)"),
        (Mutant::RefusalFinal, "gets no rollout"),
        (Mutant::AfterIgnored, "before the first group runs it"),
        (Mutant::OvertakenPushDeployed, "over a later push"),
        (Mutant::ConnectionsNotKept, "its release asks to keep"),
        (Mutant::ForeignPortBelieved, "rule Port"),
        (Mutant::VisitIgnored, "whose front page fails"),
        (Mutant::SharedPageBlamed, "a page that fails everywhere"),
        (Mutant::RoutesIgnored, "rule Routes"),
        (Mutant::SharedRouteBlamed, "a good release is taken back"),
        (Mutant::RealSiteIgnored, "rule Real site"),
        (Mutant::NoServerReturns, "rule Control"),
        (Mutant::PreviousTrusted, "rule No way back"),
        (Mutant::BrokenReleaseReturns, "rule Judged rollback"),
        (Mutant::HangsIgnored, "the last old server leaves"),
        (Mutant::SuspicionIgnored, "the last old server leaves"),
        (Mutant::WatchSkipped, "rule Watch"),
        (Mutant::ErrorsIgnored, "its release fails many requests"),
        (Mutant::RefusalsIgnored, "its release fails many requests"),
        (Mutant::ShutdownBlamed, "reports its shutdown as a failure"),
        (Mutant::SharedErrorsBlamed, "a good release is taken back"),
        (Mutant::AlarmLeftOut, "rule All is well"),
        (Mutant::SharedFailureTakesOut, "because the database is down"),
        (Mutant::LastServerLeaves, "rule Last server"),
        (Mutant::UnreadyKeptIn, "has never been ready"),
        (Mutant::ReleaseFailureShared, "hangs on a new release"),
        (Mutant::RollbackWaitsForDead, "no server goes back"),
        (Mutant::LastServerTaken, "the last serving server"),
        (Mutant::RollbackReversed, "rule Repetition"),
        (Mutant::KeyPassesAnything, "rule Own work"),
        (Mutant::DowntimeAssumed, "rule Downtime"),
        (Mutant::RollbackWaitsForBalancer, "no server goes back"),
        (Mutant::SilentBalancerPassed, "rule Dead balancer"),
        (Mutant::ZoneEmptied, "rule Zones"),
        (Mutant::AnyRolloutReplaced, "rule Correction"),
        (Mutant::StaleServes, "comes back with a stale release"),
        (Mutant::StaleSettingsStay, "rule Settings"),
        (Mutant::StalledLeaderStays, "progress: Later is not over"),
        (Mutant::LostVoterReturns, "voter"),
        (Mutant::TooManyAbsent, "servers are absent"),
        (Mutant::AbsentWhileUsed, "becomes absent while it gets users"),
        (Mutant::PortionByAnybody, "one that no publisher has signed"),
        (Mutant::QuotaIgnored, "beyond its quota"),
        (Mutant::PatchByAnybody, "that it still fetches"),
        (Mutant::JobTwice, "twice"),
        (Mutant::JobForgotten, "twice"),
        (Mutant::JobBesideItself, "beside that of host"),
        (Mutant::JobMissedSilently, "nobody hears what became of the run"),
    ] {
        let options = SimulationOptions { mutant: Some(mutant), ..options_for(mutant) };
        let failure = (1..=10).find_map(|seed| run(seed, &options).err());
        let reason = failure.unwrap_or_else(|| panic!("{mutant:?} is not caught")).reason;
        assert!(reason.contains(message), "{mutant:?}: {reason}");
    }
}

#[test]
fn rollout_ends_while_the_disk_of_the_first_leader_still_hangs() {
    let summary = run_scenario(&scenario_dir().join("leader-disk-hangs.toml"), 1);
    assert!(summary.tally.notable_events.contains_key("rollouts end beside a broken disk"));
}

#[test]
fn two_followers_race_for_a_push() {
    let is_race = |seed| {
        run_scenario(&scenario_dir().join("two-followers.toml"), seed)
            .tally
            .notable_events
            .contains_key("follower overtaken")
    };
    assert!((1..=SEEDS).any(is_race), "the scenario does not show what it is for");
}

#[test]
fn push_is_rebuilt_if_its_sequence_number_is_too_low() {
    let steps = run_scenario(&scenario_dir().join("slow-follower.toml"), 1).tally.notable_events;
    assert!(steps.contains_key("push built again"), "the scenario does not show what it is for");
}

/// The holder retries after a moment. Waiting until the response is overdue would lose a second.
#[test]
fn leader_that_has_not_applied_a_grant_yet_barely_delays_the_holder() {
    // With some seeds, two operators deploy the two releases at once, and only one is rolled out.
    let mut runs =
        (1..=10).map(|seed| run_scenario(&scenario_dir().join("slow-leader.toml"), seed));
    let summary = runs
        .find(|summary| {
            summary.tally.permits == 40 && summary.restarts.iter().any(|it| it.begin_requests > 1)
        })
        .expect("nobody was told no: the scenario does not show what it is for");
    let waited = |it: &baton_netsim::RestartTimes| it.begun_at.unwrap() - it.granted_at;
    let longest = summary.restarts.iter().map(waited).max().unwrap();
    assert!(longest < Duration::from_millis(700), "{longest:?}");
}

#[test]
fn misspelled_key_is_rejected_with_the_expected_key() {
    let text = "about = \"x\"\nhosts = 3\ncap = 1\nreleases = []\nends = \"done\"\n\
                [[fault]]\nat = 1.0\nkind = \"crash\"\nhost = 1\nwiat = 2.0\n";
    assert!(Scenario::parse(text).unwrap_err().to_string().contains("wait"));
}
