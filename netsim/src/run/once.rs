//! Operator who says that the lost server of a worker with `once` is off, and the required end for that worker.

use baton_protocol::node::Operation;

use super::mesh::group;
use super::operators::ask;
use super::stages::Director;
use crate::engine::world::World;

/// Looks of the director until the operator acts, on average.
const ACTS_AFTER: u64 = 40;

impl Director {
    pub(super) fn free_seat(&self, world: &mut World) {
        let cluster = world.judge.newest();
        let Some(seat) = cluster.groups().get(&group()).and_then(|group| group.settings.seat)
        else {
            return;
        };
        let is_gone =
            world.hosts.iter().all(|machine| machine.lost || machine.config.node != seat.node);
        if let Ok(node) = cluster.node_name(seat.node).parse()
            && is_gone
            && world.rng.chance(1, ACTS_AFTER)
        {
            world.tally.happened("server with the seat is said to be off");
            let host = self.anybody(world);
            ask(world, host, Operation::BalancerOff { node, person: "ann".to_owned() });
        }
    }
}

pub(super) fn unsettled(world: &World) -> Option<String> {
    let seat = world.judge.newest().groups().get(&group())?.settings.seat;
    let is_missing =
        world.mesh.has_once && !world.hosts.iter().any(|machine| machine.once.is_running);
    is_missing.then(|| format!("the worker with once runs nowhere, and its seat is {seat:?}"))
}
