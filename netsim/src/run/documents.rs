//! Simulated operators who edit the group document (the group's shared configuration): they change
//! its ports, and remove a server. Daemons restart to use the new ports.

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
            let (mut document, choice) =
                (world.checker.newest_state().document(&group()), world.rng.below(3));
            let next_port =
                |port: Option<u16>, first_port| Some(port.map_or(first_port, |port| port + 1));
            let all_servers = self.server_names(world);
            if choice == 0 && document.servers.len() >= all_servers.len() {
                document.servers.pop_last();
            } else {
                (document.servers, document.port) =
                    (all_servers.into_iter().collect_set(), next_port(document.port, 10_000));
                document.second_port =
                    next_port(document.second_port, 20_000).filter(|_| self.options.two_slots);
            }
            self.submit_document(world, &document);
        }
        let cluster = world.checker.newest_state();
        let idle_group = cluster
            .groups()
            .get(&group())
            .filter(|group| group.active_rollout().is_none() && world.now < self.plan.ends_at);
        // A server leaves its group at its next restart, so sometimes restart one that is waiting
        // to leave.
        if let Some(name) = idle_group.and_then(|group| {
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
        let cluster = world.checker.newest_state();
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
        let servers = world
            .hosts
            .iter()
            .filter(|machine| !machine.is_lost && !machine.config.groups.is_empty());
        servers
            .filter_map(|machine| {
                Some(world.checker.newest_state().members().get(&machine.config.node)?.name.clone())
            })
            .collect()
    }

    fn submit_document(&self, world: &mut World, document: &GroupDocument) {
        let cluster = world.checker.newest_state();
        let replacement = cluster.build_replacement(
            (document, cluster.document_generation(&group())),
            |name| Err(name.to_owned()),
            "ann".to_owned(),
        );
        for command in replacement.and_then(|edit| cluster.commands_for(&edit)).unwrap_or_default()
        {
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
        let Some((definition, current_ports)) =
            definition.zip(machine.config.groups.get(&group()).copied())
        else {
            continue;
        };
        let second_slot = definition
            .layout
            .second_port
            .filter(|_| current_ports.has_second_port())
            .map(SideBySide::Port);
        let new_ports = Ports {
            service: definition.layout.port,
            side_by_side: second_slot.or(current_ports.side_by_side),
            ..current_ports
        };
        if new_ports == current_ports {
            continue;
        }
        for slot in Slot::BOTH {
            if slot
                .pick(slot_ports(current_ports))
                .is_some_and(|port| slot.pick(slot_ports(new_ports)) != Some(port))
            {
                world.tally.record("slot changes its port");
                world.checker.check_port_change(&world.hosts[host], host, slot);
            }
        }
        world.hosts[host].config.groups.insert(group(), new_ports);
        world.crash_for(host, Duration::from_millis(100));
    }
}
