//! Random runs with all faults at once: loss, delay, crashes, partitions, broken streams, replacements.

use std::panic::{AssertUnwindSafe, catch_unwind};

use super::super::*;
use super::world::{CALM, Faults, World, node_of};
use baton_base::id::VoterId;

const SEEDS: u64 = 500;

/// Runs several rounds of faults, then a calm phase in which all voters must converge.
fn storm(seed: u64, confirms_early: bool) -> Seen {
    let mut world = World::grown(seed, 3, CALM);
    world.faults = Faults {
        loss: world.rng.below(15),
        delay: 1 + world.rng.below(100),
        sync: 1 + world.rng.below(400),
        fetch_loss: world.rng.below(50),
        confirms_early,
    };
    let rounds = 20;
    for _ in 0..rounds {
        round(&mut world);
        let pause = 100 + world.rng.below(1_200);
        world.run(pause);
    }
    calm_down(&mut world);
    Seen::of(&world)
}

/// Events counted in the runs, to notice when the faults no longer have any effect.
#[derive(Debug, Default)]
struct Seen {
    commits: usize,
    overwritten: usize,
    joint: usize,
    installs: u64,
    terms: usize,
}

impl Seen {
    fn of(world: &World) -> Self {
        let joint =
            |entry: &CommittedEntry| matches!(entry, CommittedEntry::Voters(it) if it.is_joint());
        let overwritten = |reason: &&Rejection| **reason == Rejection::Overwritten;
        Self {
            commits: world.done.len(),
            overwritten: world.rejected.values().filter(overwritten).count(),
            joint: world.truth.values().filter(|(entry, _)| joint(entry)).count() - 1,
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

fn round(world: &mut World) {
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
        7 | 10..=13 => change(world),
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
fn change(world: &mut World) {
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
fn calm_down(world: &mut World) {
    world.faults = CALM;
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
    let acknowledged = world.done.clone();
    for (handle, index) in acknowledged {
        let command = CommittedEntry::Command(handle.to_le_bytes().to_vec());
        assert_eq!(world.truth[&index.0].0, command);
    }
    world.commit(2);
    world.settle();
    let last = *world.truth.keys().last().unwrap();
    assert_eq!(world.voter(world.leader().unwrap()).applied().0, last, "a committed entry is lost");
}

#[test]
fn committed_entries_never_differ_and_are_never_lost() {
    let mut seen = Seen::default();
    for seed in 0..SEEDS {
        let run = catch_unwind(AssertUnwindSafe(|| storm(seed, false)));
        let Ok(run) = run else { panic!("seed {seed} fails") };
        seen.add(&run);
    }
    // These bounds are far below the real counts. They only notice when the faults lose their effect.
    let rough = seen.commits > 5_000 && seen.overwritten > 20 && seen.terms > 1_000;
    assert!(rough && seen.joint > 50 && seen.installs > 500, "{seen:?}");
}

#[test]
fn a_batch_that_is_confirmed_before_it_is_synced_is_caught() {
    let caught =
        (0..SEEDS).any(|seed| catch_unwind(AssertUnwindSafe(|| storm(seed, true))).is_err());
    assert!(caught, "the tests do not see a skipped sync");
}
