//! Simulated operators who edit the group document: they change its ports, and remove a server.
//! Daemons restart to use the new ports.

use core::time::Duration;

use baton_base::collect::CollectTree as _;
use baton_base::id::NodeName;
use baton_protocol::node::Operation;
use baton_rollout::cluster::document::GroupDocument;
use baton_rollout::cluster::document::ports::slot_ports;
use baton_rollout::cluster::group::Ports;
use baton_rollout::slot::{SideBySide, Slot};

use super::driver::RunDriver;
use super::mesh::group;
use super::operators::submit;
use crate::engine::world::World;

/// Average number of polls between two changes.
const POLLS_PER_CHANGE: u64 = 40;

impl RunDriver {
    pub(super) fn edit_document(&self, world: &mut World) {
        if !self.options.documents {
            return;
        }
        apply_new_ports(world);
        if world.now < self.plan.ends_at && world.rng.chance(1, POLLS_PER_CHANGE) {
            let (mut document, step) =
                (world.checker.newest().document(&group()), world.rng.below(3));
            let next = |port: Option<u16>, first| Some(port.map_or(first, |port| port + 1));
            let all = self.server_names(world);
            if step == 0 && document.servers.len() >= all.len() {
                document.servers.pop_last();
            } else {
                (document.servers, document.port) =
                    (all.into_iter().collect_set(), next(document.port, 10_000));
                document.second_port =
                    next(document.second_port, 20_000).filter(|_| self.options.two_slots);
            }
            self.submit_document(world, &document);
        }
        let cluster = world.checker.newest();
        let idle = cluster
            .groups()
            .get(&group())
            .filter(|group| group.active().is_none() && world.now < self.plan.ends_at);
        if let Some(name) = idle.and_then(|group| {
            Some(cluster.members().get(group.settings.edits.leaving.first()?)?.name.clone())
        }) && world.rng.chance(1, 10)
        {
            let host = self.random_operator_host(world);
            submit(
                world,
                host,
                Operation::Restart { group: group(), node: Some(name), person: "ann".to_owned() },
            );
        }
    }

    /// Adds the removed servers to the document again.
    pub(super) fn restore_document(&self, world: &mut World) {
        let cluster = world.checker.newest();
        let edits = cluster.groups().get(&group()).map(|group| &group.settings.edits);
        if edits.is_some_and(|edits| !edits.leaving.is_empty() || !edits.dismissed.is_empty()) {
            let document = GroupDocument {
                servers: self.server_names(world).into_iter().collect_set(),
                ..cluster.document(&group())
            };
            self.submit_document(world, &document);
        }
    }

    fn server_names(&self, world: &World) -> Vec<NodeName> {
        let servers =
            world.hosts.iter().filter(|machine| !machine.lost && !machine.config.groups.is_empty());
        servers
            .filter_map(|machine| {
                Some(world.checker.newest().members().get(&machine.config.node)?.name.clone())
            })
            .collect()
    }

    fn submit_document(&self, world: &mut World, document: &GroupDocument) {
        let cluster = world.checker.newest();
        let order = cluster.build_replacement(
            (document, cluster.document_generation(&group())),
            |name| Err(name.to_owned()),
            "ann".to_owned(),
        );
        for command in order.and_then(|order| cluster.commands_for(&order)).unwrap_or_default() {
            let host = self.random_operator_host(world);
            submit(world, host, Operation::EditGroup(Box::new(command)));
        }
    }
}

/// Restarts each daemon whose configured ports differ from those in the group's definition.
fn apply_new_ports(world: &mut World) {
    for host in world.alive() {
        let machine = &world.hosts[host];
        let daemon = machine.daemon.as_ref().filter(|_| machine.suspended.is_none());
        let definition = daemon.and_then(|daemon| {
            daemon.definitions(machine.local_time(world.now), |_| true)?.remove(&group())
        });
        let Some((definition, current)) =
            definition.zip(machine.config.groups.get(&group()).copied())
        else {
            continue;
        };
        let second = definition
            .layout
            .second_port
            .filter(|_| current.has_second_port())
            .map(SideBySide::Port);
        let next = Ports {
            service: definition.layout.port,
            side_by_side: second.or(current.side_by_side),
            ..current
        };
        if next == current {
            continue;
        }
        for slot in Slot::BOTH {
            if slot
                .pick(slot_ports(current))
                .is_some_and(|port| slot.pick(slot_ports(next)) != Some(port))
            {
                world.tally.record("slot changes its port");
                world.checker.check_port_change(&world.hosts[host], host, slot);
            }
        }
        world.hosts[host].config.groups.insert(group(), next);
        world.crash_for(host, Duration::from_millis(100));
    }
}
