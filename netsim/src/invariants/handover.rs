//! Invariant: on a host that runs two instances side by side, each in its own slot, no user reaches
//! the new instance before it is proven, and the old one does not leave before the new one is seen
//! to get traffic (rule Handover).
//!
//! An instance is proven once it has been ready for `min_healthy`. The spare is the instance that
//! the agent has not chosen to serve.

use core::time::Duration;

use baton_agent::controller::{BalancerInstruction, ServiceAction};
use baton_base::id::ReleaseId;
use baton_base::slot::Slot;
use baton_base::time::Instant;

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
    process_number: u64,
    /// Release, once the process has been ready on it for `min_healthy`.
    proven_release: Option<ReleaseId>,
    /// Last time at which any process was proven while its daemon ran, with its release.
    pub(super) last_proof: Option<(ReleaseId, Instant)>,
}

impl InvariantChecker {
    /// Updates the history of the instances of `host`.
    pub(super) fn record_instances(&mut self, now: Instant, machine: &SimulatedHost, host: Host) {
        if machine.side_by_side().is_none() || self.newest_state.groups().is_empty() {
            return;
        }
        for slot in Slot::BOTH {
            let min_healthy = self.min_healthy(machine.instance(slot).release());
            let (instance, history) =
                (machine.instance(slot), self.instances.entry((host, slot)).or_default());
            if history.process_number != instance.process_number {
                (history.process_number, history.proven_release) = (instance.process_number, None);
            }
            let ready_for = self
                .readiness
                .get(&(host, slot))
                .and_then(|it| it.ready_for(machine.local_time(now)));
            if let Some(release) =
                instance.release().filter(|_| ready_for.is_some_and(|it| it + SLACK >= min_healthy))
            {
                (history.proven_release, history.last_proof) =
                    (Some(release), Some((release, now)));
            }
        }
    }

    fn proven_release(&self, host: Host, slot: Slot) -> Option<ReleaseId> {
        self.instances.get(&(host, slot))?.proven_release
    }

    /// Checks a server to which the balancer sends.
    pub(crate) fn check_traffic_target(&mut self, machine: &SimulatedHost, host: Host, slot: Slot) {
        let instance = machine.instance(slot);
        if instance.is_hidden && instance.is_ready() && !machine.shares_socket() {
            self.fail(&format!("rule Handover: the balancer sends to the spare of host {host}"));
        }
    }

    /// Checks a server's claim that its new (green) instance is proven.
    pub(super) fn check_prepared(
        &self,
        machine: &SimulatedHost,
        host: Host,
        release: ReleaseId,
    ) -> Result<(), String> {
        let slot = machine.spare.slot;
        let is_long_enough = |ready| ready + SLACK >= self.min_healthy(Some(release));
        let ready_for = self
            .readiness
            .get(&(host, slot))
            .and_then(|history| history.ready_for(machine.local_time(self.now)));
        let last_proof = self.instances.get(&(host, slot)).and_then(|it| it.last_proof);
        if ready_for.is_some_and(is_long_enough)
            || last_proof.is_some_and(|(proven_release, _)| proven_release == release)
        {
            return Ok(());
        }
        Err(format!(
            "rule Handover: host {host} says that green is proven, which is ready for {ready_for:?}"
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
        let enters_service = matches!(
            action,
            ServiceAction::Balance(BalancerInstruction::Up) | ServiceAction::Start { .. }
        );
        if enters_service
            && instance.is_hidden
            && instance.release().is_some()
            && self.proven_release(host, slot).is_none()
            && !machine.has_restored_disk
        {
            return Err(format!(
                "rule Handover: host {host} puts an instance into use that is not proven"
            ));
        }
        if !self.is_leaving(machine, (host, slot), action) {
            return Ok(());
        }
        let other_instance = machine.instance(slot.other());
        let local_group =
            machine.daemon.as_ref().and_then(|daemon| daemon.cluster().groups().get(&group()));
        let up_for = self
            .readiness
            .get(&(host, other_instance.slot))
            .and_then(|it| it.up_for(machine.local_time(self.now)));
        // Without a node that reports the balancer's status, traffic is assumed after
        // `BALANCER_DELAY`.
        let other_gets_traffic = match local_group.is_some_and(|group| !group.watchers.is_empty()) {
            _ if machine.shares_socket() => !other_instance.is_hidden,
            true => {
                !other_instance.awaits_traffic
                    || self.balancer_outage.was_bypassed_recently(self.now)
            }
            false => up_for.is_some_and(|up_for| up_for + SLACK >= BALANCER_DELAY),
        };
        if other_gets_traffic && self.proven_release(host, other_instance.slot).is_some() {
            return Ok(());
        }
        Err(format!(
            "rule Handover: host {host} does {action:?} in the {slot:?} slot, and the other gets no traffic: {other_instance:?}"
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
        let local_cluster = machine.daemon.as_ref().map(|daemon| daemon.cluster());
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
                || self.drains.has_steady_traffic(self.now, (host, slot)))
            && local_cluster.is_none_or(|cluster| !cluster.is_in_maintenance(machine.config.node))
    }
}
