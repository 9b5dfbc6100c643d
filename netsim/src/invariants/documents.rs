//! Invariant: a change of the group's configuration never disturbs an instance that serves users
//! (rules Ports and Leaving). A slot (the place of one instance) changes its port, and a full
//! member leaves its group, only while it serves nobody.

use baton_base::slot::Slot;
use baton_rollout::log::command::ClusterCommand;
use baton_rollout::state::ClusterState;

use super::InvariantChecker;
use crate::engine::event::Host;
use crate::host::simulated_host::SimulatedHost;
use crate::run::mesh::group;

impl InvariantChecker {
    /// Checks a slot that is about to change its port. A server with a permit may correct a port to
    /// which no balancer sends, even if the instance is ready.
    pub(crate) fn check_port_change(&mut self, machine: &SimulatedHost, host: Host, slot: Slot) {
        let (node, instance) = (machine.config.node, machine.instance(slot));
        let is_counted =
            self.newest_state.groups().get(&group()).is_some_and(|group| group.counts(node));
        let is_correction =
            instance.awaits_traffic && self.newest_state.permit_in(&group(), node).is_some();
        if is_counted && instance.serves() && !is_correction {
            self.fail(&format!("rule Ports: host {host} changes the port of a slot that serves"));
        }
    }
}

/// Checks a server's claim that it has drained in order to leave the group.
pub(super) fn check_left(machine: &SimulatedHost, host: Host) -> Result<(), String> {
    match machine.service.serves() {
        true => Err(format!("rule Leaving: host {host} leaves its group while it serves")),
        false => Ok(()),
    }
}

/// Checks that a change of the group document alone never removes a server that counts.
pub(super) fn check_command(
    before: &ClusterState,
    after: &ClusterState,
    command: &ClusterCommand,
) -> Result<(), String> {
    let [count_before, count_after] = [before, after].map(|cluster| {
        cluster.groups().get(&group()).map_or(0, |group| group.counted_members().count())
    });
    match matches!(command, ClusterCommand::Settings(_)) && count_after < count_before {
        true => Err("rule Leaving: a server has left its group without a turn".to_owned()),
        false => Ok(()),
    }
}
