//! Rule Handover: no user reaches a new instance before it is proven, and no instance leaves before
//! the other slot is seen to get traffic.

use core::time::Duration;

use baton_base::id::ReleaseId;
use baton_base::time::Instant;
use baton_rollout::agent::controller::{BalancerInstruction, ServiceAction};
use baton_rollout::slot::Slot;

use super::InvariantChecker;
use crate::engine::event::Host;
use crate::host::service::AgentResponse;
use crate::host::simulated_host::SimulatedHost;
use crate::run::mesh::{BALANCER_DELAY, group};

/// Rounding error of the clocks.
const SLACK: Duration = Duration::from_millis(1);

/// Facts about the last process of a slot. They stay true when the process fails, which its daemon
/// may not know yet.
#[derive(Debug, Default)]
pub(super) struct InstanceHistory {
    process: u64,
    /// Release, once the process has been ready on it for `min_healthy`.
    proven: Option<ReleaseId>,
    /// Last time at which any process was proven while its daemon ran, with its release.
    pub(super) last_proof: Option<(ReleaseId, Instant)>,
}

impl InvariantChecker {
    /// Updates the history of the instances of `host`.
    pub(super) fn record_instances(&mut self, now: Instant, machine: &SimulatedHost, host: Host) {
        if machine.side_by_side().is_none() || self.newest.groups().is_empty() {
            return;
        }
        for slot in Slot::BOTH {
            let min_healthy = self.min_healthy(machine.instance(slot).release());
            let (instance, history) =
                (machine.instance(slot), self.instances.entry((host, slot)).or_default());
            if history.process != instance.process_number {
                (history.process, history.proven) = (instance.process_number, None);
            }
            let ready = self
                .readiness
                .get(&(host, slot))
                .and_then(|it| it.ready_for(machine.local_time(now)));
            if let Some(release) =
                instance.release().filter(|_| ready.is_some_and(|it| it + SLACK >= min_healthy))
            {
                (history.proven, history.last_proof) = (Some(release), Some((release, now)));
            }
        }
    }

    fn proven_release(&self, host: Host, slot: Slot) -> Option<ReleaseId> {
        self.instances.get(&(host, slot))?.proven
    }

    /// Checks a server to which the balancer sends.
    pub(crate) fn check_traffic_target(&mut self, machine: &SimulatedHost, host: Host, slot: Slot) {
        let instance = machine.instance(slot);
        if instance.is_hidden && instance.is_ready() && !machine.shares_socket() {
            self.fail(&format!("rule Handover: the balancer sends to the spare of host {host}"));
        }
    }

    /// Checks a holder's claim that green is ready.
    pub(super) fn check_prepared(
        &self,
        machine: &SimulatedHost,
        host: Host,
        release: ReleaseId,
    ) -> Result<(), String> {
        let slot = machine.spare.slot;
        let is_long = |ready| ready + SLACK >= self.min_healthy(Some(release));
        let ready = self
            .readiness
            .get(&(host, slot))
            .and_then(|it| it.ready_for(machine.local_time(self.now)));
        let last = self.instances.get(&(host, slot)).and_then(|it| it.last_proof);
        if ready.is_some_and(is_long) || last.is_some_and(|(proven, _)| proven == release) {
            return Ok(());
        }
        Err(format!(
            "rule Handover: host {host} says that green is proven, which is ready for {ready:?}"
        ))
    }

    /// Checks an action that the agent of `host` is about to take. A restored disk does not know
    /// which slot serves.
    pub(super) fn check_handover(
        &self,
        machine: &SimulatedHost,
        (host, slot): (Host, Slot),
        action: &ServiceAction,
    ) -> Result<(), String> {
        let instance = machine.instance(slot);
        let enters = matches!(
            action,
            ServiceAction::Balance(BalancerInstruction::Up) | ServiceAction::Start { .. }
        );
        if enters
            && instance.is_hidden
            && instance.release().is_some()
            && self.proven_release(host, slot).is_none()
            && !machine.restored
        {
            return Err(format!(
                "rule Handover: host {host} puts an instance into use that is not proven"
            ));
        }
        if !self.is_leaving(machine, (host, slot), action) {
            return Ok(());
        }
        let other = machine.instance(slot.other());
        let known =
            machine.daemon.as_ref().and_then(|daemon| daemon.cluster().groups().get(&group()));
        let up_for = self
            .readiness
            .get(&(host, other.slot))
            .and_then(|it| it.up_for(machine.local_time(self.now)));
        let is_seen = match known.is_some_and(|group| !group.watchers.is_empty()) {
            _ if machine.shares_socket() => !other.is_hidden,
            true => !other.awaits_traffic || self.balancer_outage.excuses(self.now),
            false => up_for.is_some_and(|up_for| up_for + SLACK >= BALANCER_DELAY),
        };
        if is_seen && self.proven_release(host, other.slot).is_some() {
            return Ok(());
        }
        Err(format!(
            "rule Handover: host {host} does {action:?} in the {slot:?} slot, and the other gets no traffic: {other:?}"
        ))
    }

    /// Returns whether an action takes a serving spare out of use. Maintenance may do so at any
    /// time, and is not counted.
    pub(super) fn is_leaving(
        &self,
        machine: &SimulatedHost,
        (host, slot): (Host, Slot),
        action: &ServiceAction,
    ) -> bool {
        let known = machine.daemon.as_ref().map(|daemon| daemon.cluster());
        let spare = &machine.spare;
        matches!(
            action,
            ServiceAction::Balance(BalancerInstruction::Drain | BalancerInstruction::Idle)
                | ServiceAction::Retire
        ) && slot == spare.slot
            && spare.serves()
            && !spare.is_hidden
            && (spare.agent_response == AgentResponse::Up
                || machine.shares_socket()
                || self.drains.is_sent_to(self.now, (host, slot)))
            && known.is_none_or(|cluster| !cluster.is_in_maintenance(machine.config.node))
    }
}
