//! Invariant: no service asks for traffic while another process answers on its port (rule Port).

use baton_agent::controller::{BalancerInstruction, ServiceAction};

use crate::engine::event::Host;
use crate::host::service::{PortOwner, ServiceInstance};

/// Checks an action that the agent of `host` is about to take.
pub(super) fn check(
    host: Host,
    instance: &ServiceInstance,
    action: &ServiceAction,
) -> Result<(), String> {
    if *action == ServiceAction::Balance(BalancerInstruction::Up)
        && instance.port == PortOwner::Taken
    {
        return Err(format!(
            "rule Port: host {host} asks for users, and another program has its port"
        ));
    }
    Ok(())
}
