//! Rule Warm-up: on a shared socket, the old instance does not leave while it is the only one that
//! answers the probes.

use baton_rollout::agent::controller::ServiceAction;
use baton_rollout::slot::Slot;

use crate::engine::event::Host;
use crate::host::shared_socket::SocketStart;
use crate::host::simulated_host::SimulatedHost;

/// Checks an action that the agent of `host` is about to take.
pub(super) fn check(
    machine: &SimulatedHost,
    (host, slot): (Host, Slot),
    action: &ServiceAction,
) -> Result<(), String> {
    let (old, new) = (machine.instance(slot), machine.instance(slot.other()));
    let leaves = *action == ServiceAction::Retire && old.serves() && !old.is_hidden;
    if leaves && slot == machine.spare.slot && new.socket_start == SocketStart::Warming {
        return Err(format!(
            "rule Warm-up: host {host} retires an instance, and the other accepts no connection yet"
        ));
    }
    Ok(())
}
