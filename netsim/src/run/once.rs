//! Simulated operator for a worker with `once`, which runs only on the server that holds the
//! group's singleton lease. When that server is lost, the operator declares it off, which frees the
//! lease. At the end of a run, the worker must run somewhere.

use baton_protocol::node::Operation;

use super::driver::RunDriver;
use super::mesh::group;
use super::operators::submit;
use crate::engine::world::World;

/// Average number of polls until the operator acts.
const POLLS_UNTIL_ACTION: u64 = 40;

impl RunDriver {
    pub(super) fn free_singleton_lease(&self, world: &mut World) {
        let cluster = world.checker.newest_state();
        let Some(lease) =
            cluster.groups().get(&group()).and_then(|group| group.settings.singleton_lease)
        else {
            return;
        };
        let is_gone =
            world.hosts.iter().all(|machine| machine.is_lost || machine.config.node != lease.node);
        if let Ok(node) = cluster.node_name(lease.node).parse()
            && is_gone
            && world.rng.chance(1, POLLS_UNTIL_ACTION)
        {
            world.tally.record("server with the seat is said to be off");
            let host = self.random_operator_host(world);
            // `BalancerOff` declares any node as off, not only one with a balancer.
            submit(world, host, Operation::BalancerOff { node, person: "ann".to_owned() });
        }
    }
}

pub(super) fn unsettled_reason(world: &World) -> Option<String> {
    let lease = world.checker.newest_state().groups().get(&group())?.settings.singleton_lease;
    let is_missing =
        world.mesh.has_once && !world.hosts.iter().any(|machine| machine.once_worker.is_running);
    is_missing.then(|| format!("the worker with once runs nowhere, and its seat is {lease:?}"))
}
