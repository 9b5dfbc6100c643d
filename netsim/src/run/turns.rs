//! A simulated admin who runs `baton guard --all` and `baton upgrade` alternately, by the plans that
//! the command line uses.

use core::time::Duration;
use std::collections::BTreeSet;

use baton_operations::workflow::turns::{TurnCandidate, TurnPlan};
use baton_operations::workflow::{WorkflowProgress, WorkflowStep};
use baton_protocol::node::Operation;
use baton_rollout::maintenance::state::{MaintenanceKind, WorkState};

use super::driver::{POLL_INTERVAL, RunDriver};
use super::mesh::group;
use super::operators::submit;
use crate::engine::world::World;

/// Time after which a request for maintenance is either in the log, or lost.
const SUBMIT_DELAY_MAX: Duration = Duration::from_secs(3);

/// One run of a command over all servers.
pub(crate) struct TurnCommand {
    kind: MaintenanceKind,
    plan: TurnPlan,
    progress: WorkflowProgress<String>,
}

impl TurnCommand {
    fn new(world: &World, kind: MaintenanceKind) -> Option<Self> {
        let cluster = world.checker.newest_state();
        let state = cluster.groups().get(&group())?;
        let leader = world.hosts.iter().find_map(|machine| machine.daemon.as_ref()?.leader());
        let servers = Vec::from_iter(state.present_members().map(|node| TurnCandidate {
            name: cluster.node_name(node),
            votes: cluster.voters().voters.values().any(|voter| *voter == node),
            leads: leader == Some(node),
            is_out_of_service: cluster.is_in_maintenance(node),
        }));
        let plan = match kind {
            MaintenanceKind::Upgrade => TurnPlan::for_daemons(servers),
            _ => TurnPlan::for_services(servers, state.limit().ok()),
        };
        Some(Self { kind, plan, progress: WorkflowProgress::default() })
    }

    /// Ends each turn whose maintenance has failed or is over.
    fn observe(&mut self, world: &World) {
        let cluster = world.checker.newest_state();
        self.progress.waited += POLL_INTERVAL;
        let running =
            cluster.members().iter().map(|(node, member)| (node, member.name.to_string()));
        let running =
            Vec::from_iter(running.filter(|(_, name)| self.progress.running.contains(name)));
        for (node, name) in running {
            match cluster.maintenance_of(*node).map(|maintenance| &maintenance.state) {
                Some(WorkState::Failed { .. }) => self.progress.end(name, false),
                None if self.progress.waited > SUBMIT_DELAY_MAX => self.progress.end(name, true),
                _ => {}
            }
        }
    }
}

impl RunDriver {
    pub(super) fn advance_turns(&mut self, world: &mut World) {
        if !self.options.turns || world.now >= self.plan.ends_at {
            return;
        }
        let first_command = || TurnCommand::new(world, MaintenanceKind::Upgrade);
        let Some(mut command) = self.turn_command.take().or_else(first_command) else { return };
        command.observe(world);
        self.turn_command = match command.plan.next_step(&command.progress, &BTreeSet::new()) {
            WorkflowStep::Start(server) => {
                let (node, kind) = (server.parse().ok(), command.kind);
                let (work, person) = ("all servers".to_owned(), "ann".to_owned());
                let host = self.random_operator_host(world);
                submit(
                    world,
                    host,
                    Operation::Maintain { node, work, person, reboots: false, kind },
                );
                world.tally.record("turn of a command over all servers");
                command.progress.begin(server);
                Some(command)
            }
            WorkflowStep::Join | WorkflowStep::Wait(_) => Some(command),
            WorkflowStep::Done | WorkflowStep::Stop(_) => match command.kind {
                MaintenanceKind::Upgrade => TurnCommand::new(world, MaintenanceKind::Work),
                _ => None,
            },
        };
    }
}
