//! Invariant: when an old and a new instance share a socket, the old one is not stopped while it is
//! the only one that answers the probes (rule Warm-up).

use baton_agent::controller::ServiceAction;
use baton_base::slot::Slot;

use crate::engine::event::Host;
use crate::host::shared_socket::SocketStart;
use crate::host::simulated_host::SimulatedHost;

/// Checks an action that the agent of `host` is about to take.
pub(super) fn check(
    machine: &SimulatedHost,
    (host, slot): (Host, Slot),
    action: &ServiceAction,
) -> Result<(), String> {
    let (old_instance, new_instance) = (machine.instance(slot), machine.instance(slot.other()));
    let retires_serving_instance =
        *action == ServiceAction::Retire && old_instance.serves() && !old_instance.is_hidden;
    if retires_serving_instance
        && slot == machine.spare.slot
        && new_instance.socket_start == SocketStart::Warming
    {
        return Err(format!(
            "rule Warm-up: host {host} retires an instance, and the other accepts no connection yet"
        ));
    }
    Ok(())
}
