//! Traffic of a service: the instructions that its balancers get, and what the leader reports that
//! they actually do.

use super::drain::balancer_delay;
use super::instance::Instance;
use super::output::BalancerInstruction;
use super::{ControllerContext, ServiceController};
use crate::releases::ReleaseManager;
use baton_base::id::Round;
use baton_base::limits::HEALTH_REPORT_AGE_MAX;
use baton_base::time::Instant;
use baton_rollout::maintenance::agent::ServiceUsage;
use baton_traffic::balancer::reading::{InstanceTraffic, TrafficUpdate};

impl ServiceController {
    /// Instructs the balancers to move sticky clients elsewhere, if only those are left. Returns
    /// whether this call gave the instruction.
    ///
    /// Other drains skip this step, because HAProxy can be configured to cut running requests at
    /// that point.
    pub(super) fn move_sticky_clients(&mut self, context: ControllerContext<'_>) -> bool {
        let is_due = self.traffic(&self.active, context.now) == InstanceTraffic::Sticky
            && !self.active.is_instructed(&BalancerInstruction::Out);
        if is_due {
            self.instruct_balancer(context.now, context.round, BalancerInstruction::Out);
        }
        is_due
    }

    /// Returns the traffic since the last instruction to the balancers; unknown without a recent
    /// update.
    pub(super) fn traffic(&self, instance: &Instance, now: Instant) -> InstanceTraffic {
        let instruction_round =
            instance.instruction.as_ref().map(|(_, round)| *round).unwrap_or_default();
        match self.traffic_update {
            Some((received_at, update))
                if now.since(received_at) < HEALTH_REPORT_AGE_MAX
                    && update.round > instruction_round =>
            {
                update.for_slot(instance.slot)
            }
            _ => InstanceTraffic::Unknown,
        }
    }

    /// Whether any balancer or hook is known to follow this node's instructions.
    pub(super) fn has_known_balancer(&self, release_manager: &ReleaseManager) -> bool {
        self.assignment.is_watched
            || self.assignment.has_hooks
            || !balancer_delay(self.target_spec(release_manager)).is_zero()
                && !self.is_checked_as_whole
    }

    pub fn on_traffic_update(&mut self, context: ControllerContext<'_>, update: TrafficUpdate) {
        self.traffic_update = Some((context.now, update));
        self.advance(context);
    }

    /// Instructs the balancers. They are never told to send during maintenance, or after it if the
    /// service has missed a rollout.
    pub(super) fn instruct_balancer(
        &mut self,
        now: Instant,
        round: Round,
        instruction: BalancerInstruction,
    ) {
        let instruction = match (self.usage, instruction) {
            (ServiceUsage::Undecided, BalancerInstruction::Up) => return,
            // A new instance gets no users until it has passed baton's own test requests.
            (_, BalancerInstruction::Up) if self.awaits_visit(&self.active) => return,
            (_, BalancerInstruction::Up)
                if self.joining_condition().is_some() && !self.serves_alone() =>
            {
                return;
            }
            _ if self.stays_withdrawn() => return,
            // A drain would let the clients with a cookie back in.
            (ServiceUsage::Withdrawn, _) | (_, BalancerInstruction::Drain)
                if self.active.is_instructed(&BalancerInstruction::Out) =>
            {
                return;
            }
            (_, BalancerInstruction::Out) => BalancerInstruction::Out,
            (ServiceUsage::Withdrawn, _) => BalancerInstruction::Drain,
            (_, instruction) => instruction,
        };
        self.outputs.extend(self.active.instruct(now, round, instruction));
    }
}
