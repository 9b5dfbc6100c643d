//! Simulated admins who work on servers in maintenance: they run commands, upgrade daemons and
//! reboot. The work on a server starts once it has a permit, which is the leader's permission to go
//! down.

use core::time::Duration;

use baton_base::id::{MaintenanceId, NodeId, PermitId};
use baton_base::level::Level;
use baton_protocol::node::Operation;
use baton_rollout::maintenance::state::WorkState;

use crate::engine::world::World;
use crate::run::driver::RunDriver;
use crate::run::operators::submit;

const WORK_DURATION_MAX: Duration = Duration::from_secs(20);

const REBOOT_DURATION_MAX: Duration = Duration::from_secs(10);

/// Description of the maintenance work after which a server leaves the mesh.
pub(crate) const LEAVE: &str = "leave";

impl RunDriver {
    /// Starts the work on servers that are drained, and finishes it after a while. Some commands
    /// fail, and some are killed before they can report anything.
    pub(crate) fn advance_maintenance(&mut self, world: &mut World) {
        let permits = world.checker.newest_state().permits().values();
        let open_work = permits.filter_map(|permit| {
            let maintenance = permit.maintenance().filter(|it| it.state == WorkState::Open)?;
            Some((permit.node, permit.id, maintenance.id, maintenance.ends_boot.is_some()))
        });
        for (node, permit, maintenance, reboots) in open_work.collect::<Vec<_>>() {
            match self.work_ends_at.get(&permit) {
                None if may_upgrade(world, permit) => self.upgrade(world, node, permit),
                None if is_out_of_service(world, node, permit) => {
                    self.start_work(world, node, permit)
                }
                Some(ends_at) if *ends_at <= world.now => match reboots {
                    true => self.reboot(world, node, permit),
                    false => self.finish_work(world, node, permit, maintenance),
                },
                _ => {}
            }
        }
    }

    fn start_work(&mut self, world: &mut World, node: NodeId, permit: PermitId) {
        let Some(host) = world.host_by_node.get(&node).copied() else { return };
        world.tally.record("maintenance begun");
        world.checker.record_work_start(&world.hosts[host], host, permit);
        let duration = world.random_up_to(WORK_DURATION_MAX);
        self.work_ends_at.insert(permit, world.now.after(duration));
        if world.rng.chance(1, 2) {
            world.kill_service(host); // a new package restarts it
        }
    }

    /// Replaces the daemon of a server, whose service stays in use.
    fn upgrade(&mut self, world: &mut World, node: NodeId, permit: PermitId) {
        let Some(host) = world.host_by_node.get(&node).copied() else { return };
        world.tally.record("upgrade under a permit");
        world.install_daemon(host, Level::HIGHEST);
        let duration = world.random_up_to(WORK_DURATION_MAX);
        self.work_ends_at.insert(permit, world.now.after(duration));
    }

    /// Reboots a server. Some commands are killed before they do this.
    fn reboot(&mut self, world: &mut World, node: NodeId, permit: PermitId) {
        let Some(host) = world.host_by_node.get(&node).copied() else { return };
        self.work_ends_at.insert(permit, world.now.after(Duration::MAX));
        // The permit's log index serves as a random number: one reboot in four does not happen.
        if !permit.granted_at.0.is_multiple_of(4) {
            world.tally.record("server rebooted");
            world.power_cut(&[host], REBOOT_DURATION_MAX);
        }
    }

    fn finish_work(
        &mut self,
        world: &mut World,
        node: NodeId,
        permit: PermitId,
        maintenance: MaintenanceId,
    ) {
        // A command keeps trying to report its end to the local daemon.
        let Some(host) = world.host_by_node.get(&node).copied() else { return };
        if world.hosts[host].daemon.is_none() {
            return;
        }
        self.work_ends_at.insert(permit, world.now.after(WORK_DURATION_MAX));
        if world.checker.newest_state().maintenance_of(node).is_some_and(|it| it.work == LEAVE) {
            world.tally.record("server leaves");
            return submit(world, host, Operation::Leave { person: "ann".to_owned() });
        }
        // The permit's log index serves as a random number: one command in four reports nothing,
        // and one fails.
        let state = match permit.granted_at.0 % 4 {
            0 => return,
            1 => WorkState::Failed { reason: "exit code 1".to_owned() },
            _ => WorkState::Succeeded,
        };
        world.tally.record("maintenance reported as over");
        let (maintenance, admin) = (Some(maintenance), "ann".to_owned());
        submit(
            world,
            host,
            Operation::ReportWork { node: None, maintenance, state, person: admin },
        );
    }

    /// Returns all servers in maintenance to service, and withdraws pending requests for
    /// maintenance.
    pub(crate) fn return_servers(&self, world: &mut World) {
        let cluster = world.checker.newest_state();
        let in_maintenance =
            cluster.permits().values().filter_map(|it| Some((it.node, it.maintenance()?)));
        let waiting_for_permit =
            cluster.waiting_maintenance().iter().map(|(node, request)| (*node, request));
        let names = in_maintenance.chain(waiting_for_permit).filter_map(|(node, maintenance)| {
            let is_returned = maintenance.state == WorkState::Returned;
            (!is_returned).then_some((cluster.members().get(&node)?.name.clone(), maintenance.id))
        });
        for (name, maintenance) in names.collect::<Vec<_>>() {
            let host = self.random_operator_host(world);
            let (node, maintenance, admin) = (Some(name), Some(maintenance), "ann".to_owned());
            let state = WorkState::Returned;
            submit(world, host, Operation::ReportWork { node, maintenance, state, person: admin });
        }
    }
}

fn may_upgrade(world: &World, permit: PermitId) -> bool {
    let permit =
        world.checker.newest_state().permits().get(&permit).filter(|permit| permit.has_begun());
    permit.and_then(|permit| permit.maintenance()).is_some_and(|it| it.is_upgrade())
}

/// Returns whether the daemon of `node` says that nobody uses the server.
fn is_out_of_service(world: &World, node: NodeId, permit: PermitId) -> bool {
    let machine = world.host_by_node.get(&node).and_then(|host| world.hosts.get(*host));
    let daemon = machine.and_then(|machine| Some((machine, machine.daemon.as_ref()?)));
    daemon.is_some_and(|(machine, daemon)| {
        machine.suspended.is_none()
            && daemon.agent().report(machine.local_time(world.now)).withdrawn_under == Some(permit)
    })
}
