//! Simulated operators who edit the group document (the group's shared configuration): they change
//! its ports, and remove a server. The plans of `baton_operations::workflow` decide about the restarts
//! that follow, as they do for the command line and the daemon.

use core::time::Duration;
use std::collections::BTreeMap;

use baton_base::collect::CollectTree as _;
use baton_base::id::NodeName;
use baton_base::slot::{SideBySide, Slot};
use baton_document::GroupDocument;
use baton_document::ports::slot_ports;
use baton_operations::preview::preview;
use baton_protocol::node::Operation;
use baton_traffic::balancer::ports::Ports;

use super::driver::{POLL_INTERVAL, RunDriver};
use super::mesh::group;
use super::operators::submit;
use crate::engine::event::Host;
use crate::engine::world::World;
use baton_agent::reloads::ReloadQueue;
use baton_document::stored::StoredDocument;
use baton_operations::preview::{ChangePreview, ServerPreflight};
use baton_operations::workflow::document_change::{ChangeObservation, ChangeTurn};
use baton_operations::workflow::{WorkflowProgress, WorkflowStep};

/// Average number of polls between two changes.
const POLLS_PER_CHANGE: u64 = 40;

/// Time after which a restart that was ordered has either begun, or was rejected.
const SUBMIT_DELAY_MAX: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(crate) struct DocumentChange {
    progress: WorkflowProgress<ChangeTurn>,
    /// The queue of each daemon, with the run of the daemon to which it belongs.
    reloads: BTreeMap<Host, (u64, ReloadQueue)>,
}

impl RunDriver {
    pub(super) fn edit_document(&mut self, world: &mut World) {
        if !self.options.documents {
            return;
        }
        self.apply_new_ports(world);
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
            self.document_change.progress = WorkflowProgress::default();
        }
        if world.now < self.plan.ends_at {
            self.advance_restarts(world);
        }
    }

    /// Plays the command that has changed the document. If it stops, the admin repeats it.
    fn advance_restarts(&mut self, world: &mut World) {
        let cluster = world.checker.newest_state();
        let Some(state) = cluster.groups().get(&group()) else { return };
        let progress = &mut self.document_change.progress;
        progress.waited += POLL_INTERVAL;
        if state.active_rollout().is_some() {
            return;
        }
        if let Some(turn) = progress.running.first().filter(|_| progress.waited > SUBMIT_DELAY_MAX)
        {
            progress.end(turn.clone(), true);
        }
        let Some(work_left) = remaining_work(world) else { return };
        let counted = state.counted_members().count();
        match (ChangeObservation { work_left, counted, ..Default::default() }).next_step(progress) {
            WorkflowStep::Start(turn) => {
                let (node, person) = (turn.server().cloned(), "ann".to_owned());
                progress.begin(turn);
                world.tally.record("restart for a changed document");
                let host = self.random_operator_host(world);
                submit(world, host, Operation::Restart { group: group(), node, person });
            }
            WorkflowStep::Stop(_) => *progress = WorkflowProgress::default(),
            WorkflowStep::Join | WorkflowStep::Wait(_) | WorkflowStep::Done => {}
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
        let replacement = cluster.replace_command(
            (document, cluster.document_generation(&group())),
            |name| Err(name.to_owned()),
            "ann".to_owned(),
        );
        if let Ok(replacement) = replacement {
            let host = self.random_operator_host(world);
            submit(world, host, Operation::EditGroup(Box::new(replacement.into())));
        }
    }

    /// Restarts each daemon whose configured ports differ from those in the group's definition.
    fn apply_new_ports(&mut self, world: &mut World) {
        for host in world.alive() {
            let machine = &world.hosts[host];
            let daemon = machine.daemon.as_ref().filter(|_| machine.suspended.is_none());
            let definition = daemon.and_then(|daemon| {
                let now = machine.local_time(world.now);
                let definition = daemon.definitions(now, |_| true)?.remove(&group())?;
                let (run, queue) = self.document_change.reloads.entry(host).or_default();
                if std::mem::replace(run, machine.daemon_run) != machine.daemon_run {
                    *queue = ReloadQueue::default();
                }
                queue.is_due(now, daemon.cluster(), daemon.id()).then_some(definition)
            });
            let Some((definition, current_ports)) =
                definition.zip(machine.config.groups.get(&group()).copied())
            else {
                continue;
            };
            let new_ports = ports_for(&definition.layout, current_ports);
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
}

/// Returns the ports that a layout gives to a host.
fn ports_for(layout: &StoredDocument, current_ports: Ports) -> Ports {
    let second_slot =
        layout.second_port.filter(|_| current_ports.has_second_port()).map(SideBySide::Port);
    Ports {
        service: layout.port,
        side_by_side: second_slot.or(current_ports.side_by_side),
        ..current_ports
    }
}

/// Returns the preview of the current document, from the responses of the running daemons.
fn remaining_work(world: &World) -> Option<ChangePreview> {
    let cluster = world.checker.newest_state();
    let document = (&cluster.document(&group()), cluster.document_generation(&group()));
    let replacement =
        cluster.replace_command(document, |name| Err(name.to_owned()), String::new()).ok()?;
    let responses = world.hosts.iter().filter_map(|machine| {
        let report = machine.daemon.as_ref()?.agent().report(machine.local_time(world.now));
        let preflight = ServerPreflight {
            ports: ports_for(&replacement.document, *machine.config.groups.get(&group())?),
            slot: report.services.get(&group())?.slot,
            ..ServerPreflight::default()
        };
        Some((machine.config.node, preflight))
    });
    preview(cluster, &replacement, &responses.collect_map()).ok()
}
