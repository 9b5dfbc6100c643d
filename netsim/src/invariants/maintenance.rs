//! Rule Closing, for maintenance: the server gets no traffic from the start of the work until its
//! end, whatever happens to its daemon.

use baton_base::id::PermitId;
use baton_rollout::agent::controller::{BalancerInstruction, ServiceAction};
use baton_rollout::cluster::command::ClusterCommand;
use baton_rollout::cluster::maintenance::WorkState;
use baton_rollout::cluster::signed_command::VerifiedCommand;
use baton_rollout::cluster::{AppliedEntry, ClusterState};

use super::InvariantChecker;
use crate::engine::event::Host;
use crate::host::simulated_host::SimulatedHost;

impl InvariantChecker {
    /// Records that an admin starts work on `host` because its daemon reports the server as unused.
    /// Fails if the server still serves.
    pub(crate) fn record_work_start(
        &mut self,
        machine: &SimulatedHost,
        host: Host,
        permit: PermitId,
    ) {
        self.work_permits.insert(permit);
        if machine.service.serves() || (machine.spare.serves() && !machine.shares_socket()) {
            self.fail(&format!(
                "rule Closing (maintenance): the work on host {host} begins while it serves"
            ));
        }
    }
}

/// Checks that a server which reports its reboot has rebooted. `before` is the state before the
/// report.
pub(super) fn check_reboot(
    before: &ClusterState,
    hosts: &[SimulatedHost],
    verified: &VerifiedCommand,
    applied: &AppliedEntry,
) -> Result<(), String> {
    let ClusterCommand::ReportWork { node, state: WorkState::Succeeded, .. } = &verified.command
    else {
        return Ok(());
    };
    let reboot = before.maintenance_of(*node).and_then(|maintenance| maintenance.ends_boot);
    let boot = hosts
        .iter()
        .find(|machine| machine.config.node == *node)
        .map(|machine| machine.config.boot);
    if applied.outcome.is_ok() && reboot.is_some() && reboot == boot {
        let node = node.short();
        return Err(format!(
            "rule Closing (maintenance): {node} reports a reboot that has not happened"
        ));
    }
    Ok(())
}

/// Checks an action that the agent of `host` is about to take.
pub(super) fn check(
    checker: &InvariantChecker,
    machine: &SimulatedHost,
    host: Host,
    action: &ServiceAction,
) -> Result<(), String> {
    let permit = checker.newest.permit_of(machine.config.node);
    let worked_on = permit.filter(|permit| {
        let is_ongoing = permit.maintenance().is_some_and(|maintenance| {
            // A server that is to reboot is out until it has, whatever the log says.
            let reboots = maintenance.ends_boot == Some(machine.config.boot)
                && maintenance.state == WorkState::Succeeded;
            reboots || !maintenance.state.is_over()
        });
        // Before the log arrives, a disk from an older image cannot know of the maintenance: see
        // docs/safety.md.
        let daemon = machine.daemon.as_ref();
        let can_know = !machine.restored
            || daemon.is_some_and(|daemon| daemon.cluster().permits().contains_key(&permit.id));
        is_ongoing && can_know && checker.work_permits.contains(&permit.id)
    });
    match worked_on {
        Some(permit) if *action == ServiceAction::Balance(BalancerInstruction::Up) => Err(format!(
            "rule Closing (maintenance): host {host} puts its service into use while a person works there under \
             permit {}",
            permit.id
        )),
        _ => Ok(()),
    }
}
