//! Random seeds with faults, and determinism across processes.

use std::process::Command;

use baton_netsim::{
    GuardTrial, GuardTrialOutcome, RestartTimes, SimulationOptions, SimulationSummary, run,
};

/// Number of seeds with faults that must hold. `netsim explore` runs more of them. A debug build
/// is about ten times slower.
const SEEDS: u64 = if cfg!(debug_assertions) { 4 } else { 40 };

fn assert_seeds_pass(seeds: impl Iterator<Item = u64>) {
    assert_seeds_pass_on(20, seeds);
}

fn assert_seeds_pass_on(hosts: usize, seeds: impl Iterator<Item = u64>) {
    assert_seeds_pass_with(&SimulationOptions { hosts, ..SimulationOptions::default() }, seeds);
}

fn assert_seeds_pass_with(options: &SimulationOptions, seeds: impl Iterator<Item = u64>) {
    for seed in seeds {
        if let Err(failure) = run(seed, options) {
            let (reason, replay) = (&failure.reason, failure.replay_command());
            panic!("{reason}\nreplay: {replay}\n{}", failure.tail.join("\n"));
        }
    }
}

#[test]
fn a_worker_with_once_never_runs_twice() {
    assert_seeds_pass_with(
        &SimulationOptions { hosts: 5, once: true, ..SimulationOptions::default() },
        1..=SEEDS,
    );
}

#[test]
fn every_property_holds_under_faults_even_seeds() {
    assert_seeds_pass((1..=SEEDS).filter(|seed| seed % 2 == 0));
}

#[test]
fn every_property_holds_under_faults_odd_seeds() {
    assert_seeds_pass((1..=SEEDS).filter(|seed| seed % 2 == 1));
}

/// Small meshes run fast, and reveal problems with voters and with groups of two.
const SMALL_MESHES: [usize; 5] = [3, 4, 5, 7, 10];

#[test]
fn every_property_holds_under_faults_in_small_meshes_with_the_first_seeds() {
    for hosts in SMALL_MESHES {
        assert_seeds_pass_on(hosts, 1..=3);
    }
}

#[test]
fn every_property_holds_under_faults_in_small_meshes_with_further_seeds() {
    for hosts in SMALL_MESHES {
        assert_seeds_pass_on(hosts, 4..=SEEDS / 3);
    }
}

#[test]
fn every_property_holds_under_faults_with_two_slots() {
    assert_seeds_pass_with(
        &SimulationOptions { hosts: 7, two_slots: true, ..SimulationOptions::default() },
        1..=SEEDS,
    );
}

#[test]
fn every_property_holds_under_faults_with_daemons_of_two_levels() {
    for hosts in [3, 5, 8] {
        assert_seeds_pass_with(
            &SimulationOptions { hosts, upgrades: true, ..SimulationOptions::default() },
            1..=SEEDS / 3,
        );
    }
}

#[test]
fn every_property_holds_under_faults_with_a_job_each_minute() {
    for hosts in [3, 20] {
        assert_seeds_pass_with(
            &SimulationOptions { hosts, jobs: true, ..SimulationOptions::default() },
            1..=SEEDS / 3,
        );
    }
}

#[test]
fn every_property_holds_under_faults_while_ports_and_servers_change() {
    for two_slots in [false, true] {
        assert_seeds_pass_with(
            &SimulationOptions {
                hosts: 5,
                two_slots,
                documents: true,
                ..SimulationOptions::default()
            },
            1..=SEEDS / 3,
        );
    }
}

#[test]
fn every_property_holds_under_faults_while_all_servers_take_turns() {
    let options = SimulationOptions { hosts: 5, turns: true, ..SimulationOptions::default() };
    assert_seeds_pass_with(&options, 1..=SEEDS / 3);
}

#[test]
fn every_property_holds_under_faults_while_a_secret_changes() {
    for (hosts, two_slots, churn) in [(5, false, false), (5, true, false), (7, false, true)] {
        assert_seeds_pass_with(
            &SimulationOptions {
                hosts,
                two_slots,
                churn,
                settings: true,
                ..SimulationOptions::default()
            },
            1..=SEEDS / 3,
        );
    }
}

#[test]
fn every_property_holds_under_faults_with_a_site_of_files_on_the_same_hosts() {
    for hosts in [3, 7] {
        assert_seeds_pass_with(
            &SimulationOptions { hosts, site: true, ..SimulationOptions::default() },
            1..=SEEDS / 3,
        );
    }
}

#[test]
fn every_property_holds_under_faults_while_links_are_missing_for_good() {
    assert_seeds_pass_with(
        &SimulationOptions { hosts: 6, topologies: true, ..SimulationOptions::default() },
        1..=8,
    );
}

#[test]
fn every_property_holds_while_disks_hang_or_fail_and_states_are_damaged() {
    for hosts in [3, 7] {
        assert_seeds_pass_with(
            &SimulationOptions { hosts, disks: true, ..SimulationOptions::default() },
            1..=SEEDS / 3,
        );
    }
}

#[test]
fn every_property_holds_while_servers_come_and_go() {
    assert_seeds_pass_with(
        &SimulationOptions { hosts: 9, churn: true, ..SimulationOptions::default() },
        1..=SEEDS / 2,
    );
}

/// `netsim false-alarms` runs 5,000 of them.
#[test]
fn unrelated_errors_never_roll_back_a_good_release() {
    for seed in 1..=4 * SEEDS {
        let end =
            GuardTrial::Good.run(seed).unwrap_or_else(|it| panic!("seed {seed}: {}", it.reason));
        assert_ne!(end, GuardTrialOutcome::RolledBack, "seed {seed}");
    }
}

/// In a mesh of this size, not every node is connected to every other.
#[test]
fn every_property_holds_under_faults_in_a_large_mesh() {
    assert_seeds_pass_on(70, 1..=SEEDS.div_ceil(20));
}

fn run_without_faults(hosts: usize) -> SimulationSummary {
    run(1, &SimulationOptions { hosts, faults: false, ..SimulationOptions::default() }).unwrap()
}

/// With a cap of 10 %, a mesh of 19 nodes restarts one at a time. A mesh of 20 restarts two at a
/// time after the first, which makes eleven rounds. These must take barely longer than eleven
/// single restarts: no node restarts twice, and a free permit is granted at once.
#[test]
fn rollout_without_faults_takes_barely_longer_than_its_restarts() {
    let [alone, both] = [19, 20].map(run_without_faults);
    assert_eq!((alone.tally.permits, both.tally.permits), (19, 20));
    assert_eq!(both.tally.rollouts, [("done", 2)].into());
    let mut single: Vec<_> = alone.restarts.iter().map(RestartTimes::duration).collect();
    single.sort();
    let (first, last) = (both.restarts.first().unwrap(), both.restarts.last().unwrap());
    let ratio = (last.closed_at - first.granted_at).as_secs_f64() / (single[9] * 11).as_secs_f64();
    assert!(ratio <= 1.05, "{ratio:.3}: {single:?}, {:?}", both.restarts);
}

#[test]
fn every_property_holds_while_updates_travel_as_patches() {
    let options = SimulationOptions { hosts: 6, ..SimulationOptions::default() };
    let events =
        Vec::from_iter((1..=12).map(|seed| run(seed, &options).unwrap().tally.notable_events));
    for event in ["patch applied", "patch without an intact base"] {
        assert!(events.iter().any(|of_seed| of_seed.contains_key(event)), "no seed has: {event}");
    }
}

#[test]
fn every_property_holds_while_portions_travel_before_their_releases() {
    let options = SimulationOptions { hosts: 6, portions: true, ..SimulationOptions::default() };
    for seed in 1..=4 {
        let steps = run(seed, &options).unwrap().tally.notable_events;
        assert!(steps.contains_key("chunk before its release"), "seed {seed}: {steps:?}");
    }
}

#[test]
fn seed_gives_the_same_trace_in_another_process() {
    let here = run(7, &SimulationOptions::default()).unwrap().trace;
    let there = Command::new(env!("CARGO_BIN_EXE_netsim"))
        .args(["replay", "7", "--quiet"])
        .output()
        .unwrap();
    assert_eq!(String::from_utf8(there.stdout).unwrap().trim(), here);
    let other = run(8, &SimulationOptions::default()).unwrap().trace;
    assert_ne!(other, here, "another seed is another run");
}
