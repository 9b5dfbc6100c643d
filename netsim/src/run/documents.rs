//! Operators who change the ports of the group and take a server out of it, and daemons that take new ports.

use core::time::Duration;

use baton_base::collect::CollectTree as _;
use baton_base::id::NodeName;
use baton_protocol::node::Operation;
use baton_rollout::cluster::document::GroupDocument;
use baton_rollout::cluster::document::ports::slot_ports;
use baton_rollout::cluster::group::Ports;
use baton_rollout::slot::{SideBySide, Slot};

use super::mesh::group;
use super::operators::ask;
use super::stages::Director;
use crate::engine::world::World;

/// Looks of the director between two changes, on average.
const CHANGE_EVERY: u64 = 40;

impl Director {
    pub(super) fn edit_document(&self, world: &mut World) {
        if !self.options.documents {
            return;
        }
        take_ports(world);
        if world.now < self.plan.last && world.rng.chance(1, CHANGE_EVERY) {
            let (mut document, step) =
                (world.judge.newest().document(&group()), world.rng.below(3));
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
            self.order(world, &document);
        }
        let cluster = world.judge.newest();
        let idle = cluster
            .groups()
            .get(&group())
            .filter(|group| group.active().is_none() && world.now < self.plan.last);
        if let Some(name) = idle.and_then(|group| {
            Some(cluster.members().get(group.settings.edits.leaving.first()?)?.name.clone())
        }) && world.rng.chance(1, 10)
        {
            let host = self.anybody(world);
            ask(
                world,
                host,
                Operation::Restart { group: group(), node: Some(name), person: "ann".to_owned() },
            );
        }
    }

    /// Names the servers again that were taken out.
    pub(super) fn mend_document(&self, world: &mut World) {
        let cluster = world.judge.newest();
        let edits = cluster.groups().get(&group()).map(|group| &group.settings.edits);
        if edits.is_some_and(|edits| !edits.leaving.is_empty() || !edits.dismissed.is_empty()) {
            let document = GroupDocument {
                servers: self.server_names(world).into_iter().collect_set(),
                ..cluster.document(&group())
            };
            self.order(world, &document);
        }
    }

    fn server_names(&self, world: &World) -> Vec<NodeName> {
        let servers =
            world.hosts.iter().filter(|machine| !machine.lost && !machine.config.groups.is_empty());
        servers
            .filter_map(|machine| {
                Some(world.judge.newest().members().get(&machine.config.node)?.name.clone())
            })
            .collect()
    }

    fn order(&self, world: &mut World, document: &GroupDocument) {
        let cluster = world.judge.newest();
        let order = cluster.build_replacement(
            (document, cluster.document_generation(&group())),
            |name| Err(name.to_owned()),
            "ann".to_owned(),
        );
        for command in order.and_then(|order| cluster.commands_for(&order)).unwrap_or_default() {
            let host = self.anybody(world);
            ask(world, host, Operation::EditGroup(Box::new(command)));
        }
    }
}

/// Starts each daemon anew whose definition has other ports than its configuration.
fn take_ports(world: &mut World) {
    for host in world.alive() {
        let machine = &world.hosts[host];
        let daemon = machine.daemon.as_ref().filter(|_| machine.stopped.is_none());
        let definition = daemon.and_then(|daemon| {
            daemon.definitions(machine.local(world.now), |_| true)?.remove(&group())
        });
        let Some((definition, present)) =
            definition.zip(machine.config.groups.get(&group()).copied())
        else {
            continue;
        };
        let second = definition
            .layout
            .second_port
            .filter(|_| present.has_second_port())
            .map(SideBySide::Port);
        let next = Ports {
            service: definition.layout.port,
            side_by_side: second.or(present.side_by_side),
            ..present
        };
        if next == present {
            continue;
        }
        for slot in Slot::BOTH {
            if slot
                .pick(slot_ports(present))
                .is_some_and(|port| slot.pick(slot_ports(next)) != Some(port))
            {
                world.tally.happened("slot changes its port");
                world.judge.port_changes(&world.hosts[host], host, slot);
            }
        }
        world.hosts[host].config.groups.insert(group(), next);
        world.crash_for(host, Duration::from_millis(100));
    }
}
