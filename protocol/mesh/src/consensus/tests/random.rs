//! Random runs with all faults at once: loss, delay, crashes, partitions, broken streams,
//! replacements.

use std::panic::{AssertUnwindSafe, catch_unwind};

use super::super::*;
use super::world::{Faults, NO_FAULTS, World, node_of};
use baton_base::id::VoterId;

const SEEDS: u64 = 500;

/// Runs several rounds of faults, then a phase without faults in which all voters must converge.
fn run_with_faults(seed: u64, confirms_early: bool) -> RunStats {
    let mut world = World::with_voters(seed, 3, NO_FAULTS);
    world.faults = Faults {
        latency: 0,
        loss: world.rng.below(15),
        delay: 1 + world.rng.below(100),
        sync: 1 + world.rng.below(400),
        fetch_loss: world.rng.below(50),
        confirms_early,
    };
    let rounds = 20;
    for _ in 0..rounds {
        inject_random_fault(&mut world);
        let pause = 100 + world.rng.below(1_200);
        world.run(pause);
    }
    heal_and_verify(&mut world);
    RunStats::from_world(&world)
}

/// Events counted in the runs, to detect faults that have stopped having any effect.
#[derive(Debug, Default)]
struct RunStats {
    commits: usize,
    overwritten: usize,
    joint: usize,
    installs: u64,
    terms: usize,
}

impl RunStats {
    fn from_world(world: &World) -> Self {
        let joint =
            |entry: &CommittedEntry| matches!(entry, CommittedEntry::Voters(it) if it.is_joint());
        let overwritten = |reason: &&ProposalRejection| **reason == ProposalRejection::Overwritten;
        Self {
            commits: world.committed_proposals.len(),
            overwritten: world.rejected.values().filter(overwritten).count(),
            joint: world.history.values().filter(|(entry, _)| joint(entry)).count() - 1,
            installs: world.installs,
            terms: world.leaders.len(),
        }
    }

    fn add(&mut self, other: &Self) {
        self.commits += other.commits;
        self.overwritten += other.overwritten;
        self.joint += other.joint;
        self.installs += other.installs;
        self.terms += other.terms;
    }
}

fn inject_random_fault(world: &mut World) {
    let ids = world.ids();
    let any = *world.rng.pick(&ids).unwrap();
    let other = *world.rng.pick(&ids).unwrap();
    let alive = world.hosts[&any].voter.is_some();
    match world.rng.below(16) {
        0 | 1 if alive => world.crash(any),
        2 | 3 if alive => world.crash_mid_write(any),
        0..=4 if !alive => world.restart(any),
        4 => world.isolate(any),
        5 => world.heal(),
        6 => world.flap(any, other),
        7 | 10..=13 => request_random_change(world),
        8 | 9 => power_cut(world),
        _ => {}
    }
    for id in world.alive() {
        for _ in 0..world.rng.below(5) {
            world.propose_at(id);
        }
    }
}

/// Cuts the power of all hosts at once, and restarts most of them.
fn power_cut(world: &mut World) {
    for id in world.alive() {
        world.crash_mid_write(id);
    }
    for id in world.ids() {
        if world.rng.chance(3, 4) {
            world.restart(id);
        }
    }
}

/// Requests a random membership change from the leader, valid or not.
fn request_random_change(world: &mut World) {
    let Some(leader) = world.leader() else { return };
    let members = world.members();
    let voters: Vec<VoterId> = members.voters.keys().copied().collect();
    let learner = members.learners.keys().next().copied();
    match (learner, world.rng.below(3)) {
        (None, _) if world.hosts.len() < 8 => {
            let new = world.new_host();
            world.input(leader, Input::AddLearner { voter: new, node: node_of(new) });
        }
        (Some(learner), 0) => {
            let remove = world.rng.pick(&voters).copied().into_iter().collect();
            world.input(leader, Input::ReplaceVoters { promote: vec![learner], remove });
        }
        (Some(learner), 1) => {
            world.input(leader, Input::ReplaceVoters { promote: vec![learner], remove: vec![] });
        }
        _ if voters.len() > 3 => {
            let remove = world.rng.pick(&voters).copied().into_iter().collect();
            world.input(leader, Input::ReplaceVoters { promote: vec![], remove });
        }
        _ => {}
    }
}

/// Ends all faults, and checks that nothing is lost and all voters reach the same state.
fn heal_and_verify(world: &mut World) {
    world.faults = NO_FAULTS;
    for id in world.ids() {
        if world.hosts[&id].voter.is_none() {
            world.restart(id);
        }
    }
    world.heal();
    for host in world.hosts.values() {
        assert_eq!(host.failed, None);
    }
    world.settle();
    let acknowledged = world.committed_proposals.clone();
    for (handle, index) in acknowledged {
        let command = CommittedEntry::Command(handle.to_le_bytes().to_vec());
        assert_eq!(world.history[&index.0].0, command);
    }
    world.commit(2);
    world.settle();
    let last = *world.history.keys().last().unwrap();
    assert_eq!(
        world.voter(world.leader().unwrap()).applied_index().0,
        last,
        "a committed entry is lost"
    );
}

#[test]
fn committed_entries_never_differ_and_are_never_lost() {
    let mut stats = RunStats::default();
    for seed in 0..SEEDS {
        let run = catch_unwind(AssertUnwindSafe(|| run_with_faults(seed, false)));
        let Ok(run) = run else { panic!("seed {seed} fails") };
        stats.add(&run);
    }
    // These bounds are far below the real counts. They only notice when the faults lose their
    // effect.
    let rough = stats.commits > 5_000 && stats.overwritten > 20 && stats.terms > 1_000;
    assert!(rough && stats.joint > 50 && stats.installs > 500, "{stats:?}");
}

#[test]
fn confirming_a_batch_before_its_sync_is_detected() {
    let caught = (0..SEEDS)
        .any(|seed| catch_unwind(AssertUnwindSafe(|| run_with_faults(seed, true))).is_err());
    assert!(caught, "the tests do not see a skipped sync");
}
