//! Invariant: a server in maintenance gets no traffic from the start of the work until its end,
//! whatever happens to its daemon (rule Closing, for maintenance).

use baton_agent::controller::{BalancerInstruction, ServiceAction};
use baton_base::id::PermitId;
use baton_rollout::log::apply::AppliedEntry;
use baton_rollout::log::command::ClusterCommand;
use baton_rollout::log::signed_command::VerifiedCommand;
use baton_rollout::maintenance::state::WorkState;
use baton_rollout::state::ClusterState;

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
    let boot_to_end = before.maintenance_of(*node).and_then(|maintenance| maintenance.ends_boot);
    let current_boot = hosts
        .iter()
        .find(|machine| machine.config.node == *node)
        .map(|machine| machine.config.boot);
    if applied.outcome.is_ok() && boot_to_end.is_some() && boot_to_end == current_boot {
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
    let permit = checker.newest_state.permit_of(machine.config.node);
    let work_permit = permit.filter(|permit| {
        let is_ongoing = permit.maintenance().is_some_and(|maintenance| {
            // A server that must reboot stays out of service until it has rebooted, whatever the
            // log says.
            let awaits_reboot = maintenance.ends_boot == Some(machine.config.boot)
                && maintenance.state == WorkState::Succeeded;
            awaits_reboot || !maintenance.state.is_over()
        });
        // Before the log arrives, a disk from an older image cannot know of the maintenance: see
        // docs/safety.md.
        let daemon = machine.daemon.as_ref();
        let can_know = !machine.has_restored_disk
            || daemon.is_some_and(|daemon| daemon.cluster().permits().contains_key(&permit.id));
        is_ongoing && can_know && checker.work_permits.contains(&permit.id)
    });
    match work_permit {
        Some(permit) if *action == ServiceAction::Balance(BalancerInstruction::Up) => Err(format!(
            "rule Closing (maintenance): host {host} puts its service into use while a person works there under \
             permit {}",
            permit.id
        )),
        _ => Ok(()),
    }
}
