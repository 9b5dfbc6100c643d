//! Elections among voters whose messages take longer than the election timeout, as on overloaded
//! servers.

use super::world::{Faults, NO_FAULTS, World};

/// Returns the largest factor of any voter's timeout.
fn backoff(world: &World) -> u64 {
    world.alive().into_iter().map(|id| world.voter(id).backoff.factor()).max().unwrap()
}

/// Returns a mesh that lost its leader 45 s ago, and whose messages take `latency` milliseconds.
fn elected_slowly(seed: u64, size: usize, latency: u64) -> World {
    let mut world = World::with_voters(seed, size, Faults { latency, ..NO_FAULTS });
    let leader = world.leader().unwrap();
    world.crash(leader);
    world.restart(leader);
    world.run(45_000);
    world
}

#[test]
fn slow_voters_elect_a_leader_and_keep_it() {
    for (seed, latency) in (0..12).zip([600, 1_000, 1_500].into_iter().cycle()) {
        let mut world = elected_slowly(seed, if seed % 2 == 0 { 3 } else { 5 }, latency);
        world.run_until(&format!("a leader, seed {seed}"), |world| world.leader().is_some());
        let terms = world.leaders.len();
        let handle = world.propose_at(world.leader().unwrap());
        world.run(300_000);
        assert!(world.committed_proposals.contains_key(&handle), "seed {seed}");
        assert_eq!(world.leaders.len(), terms, "seed {seed}");
    }
}

#[test]
fn timeout_is_short_again_two_minutes_after_an_overload() {
    let mut world = elected_slowly(1, 3, 1_500);
    assert_eq!(backoff(&world), 4);
    world.faults = NO_FAULTS;
    world.run(125_000);
    assert_eq!(backoff(&world), 1);
}

#[test]
fn crashes_and_broken_connections_do_not_lengthen_the_timeout() {
    for seed in 0..8 {
        let mut world = World::with_voters(seed, 3, NO_FAULTS);
        for id in world.ids() {
            world.isolate(id);
            world.run(10_000);
            world.heal();
            world.run(1_000);
            let leader = world.leader().unwrap();
            world.crash(leader);
            world.run(10_000);
            world.restart(leader);
            world.run(1_000);
            assert_eq!(backoff(&world), 1, "seed {seed}");
        }
    }
}
