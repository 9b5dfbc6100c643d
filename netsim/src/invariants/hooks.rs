//! Rules Drain and Closing for services with hooks. A service stops only after the `BeforeDrain`
//! hook has taken it out of use. Its holder claims success only after the `AfterReady` hook has put
//! it back.

use baton_rollout::agent::controller::{ServiceAction, TrafficHook};
use baton_rollout::cluster::command::CloseProof;

use crate::engine::event::Host;
use crate::host::simulated_host::SimulatedHost;

/// Checks an action that the agent of `host` is about to take.
pub(super) fn check_action(
    host: Host,
    machine: &SimulatedHost,
    action: &ServiceAction,
) -> Result<(), String> {
    match (action, machine.service.last_hook) {
        (ServiceAction::Stop, Some(TrafficHook::AfterReady)) => {
            Err(format!("rule Drain: host {host} stops, and no hook has taken it out of use"))
        }
        _ => Ok(()),
    }
}

/// Checks a proof with which `host` asks to close its permit.
pub(super) fn check_proof(
    host: Host,
    machine: &SimulatedHost,
    proof: &CloseProof,
) -> Result<(), String> {
    match (proof, machine.service.last_hook) {
        (CloseProof::Ready { .. }, Some(TrafficHook::BeforeDrain)) => Err(format!(
            "rule Closing: host {host} claims to serve, and no hook has put it into use"
        )),
        _ => Ok(()),
    }
}
