//! Invariant: a service with traffic hooks stops only after the `BeforeDrain` hook has taken it out
//! of use (rule Drain). Its server reports success only after the `AfterReady` hook has put it back
//! (rule Closing).

use baton_agent::controller::{ServiceAction, TrafficHook};
use baton_rollout::log::command::CloseProof;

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

/// Checks the proof of success with which `host` asks to close its permit to restart the service.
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
