//! Traffic of a service: what its balancers are told, and what they are seen to do.

use crate::agent::balancer::{Traffic, TrafficUpdate};
use crate::agent::releases::ReleaseManager;
use baton_base::id::Round;
use baton_base::limits::HEALTH_REPORT_AGE_MAX;
use baton_base::time::Instant;

use super::drain::balancer_delay;
use super::instance::Instance;
use super::output::Balance;
use super::withdrawal::Usage;
use super::{Context, ServiceController};

impl ServiceController {
    /// Tells the balancers to send clients with a cookie elsewhere, if only these are left. Returns whether they were told
    /// just now. Other drains do without this step, because HAProxy can be set to cut running requests at it.
    pub(super) fn move_sticky_clients(&mut self, at: Context<'_>) -> bool {
        let is_due = self.traffic(&self.active, at.now) == Traffic::Sticky
            && !self.active.is_told(&Balance::Out);
        if is_due {
            self.tell_balancer(at.now, at.round, Balance::Out);
        }
        is_due
    }

    /// Returns the traffic since the last instruction to the balancers; unknown without a recent update.
    pub(super) fn traffic(&self, instance: &Instance, now: Instant) -> Traffic {
        let told = instance.balance.as_ref().map(|(_, round)| *round).unwrap_or_default();
        match self.traffic_update {
            Some((at, update)) if now.since(at) < HEALTH_REPORT_AGE_MAX && update.round > told => {
                update.to(instance.slot)
            }
            _ => Traffic::Unknown,
        }
    }

    /// Whether anything is known that follows the instructions to the balancers.
    pub(super) fn is_balanced(&self, library: &ReleaseManager) -> bool {
        self.assignment.watched
            || self.assignment.has_hooks
            || !balancer_delay(self.spec(library)).is_zero() && !self.is_checked_as_whole
    }

    /// Handles a traffic update from the leader.
    pub fn receive_traffic(&mut self, at: Context<'_>, update: TrafficUpdate) {
        self.traffic_update = Some((at.now, update));
        self.advance(at);
    }

    /// Instructs the balancers. During maintenance, and for a stale service after it, they are never told to send.
    pub(super) fn tell_balancer(&mut self, now: Instant, round: Round, balance: Balance) {
        let balance = match (self.usage, balance) {
            (Usage::Undecided, Balance::Up) => return,
            (_, Balance::Up) if self.awaits_visit(&self.active) => return,
            _ if self.stays_withdrawn() => return,
            // A drain would let the clients with a cookie back in.
            (Usage::Withdrawn, _) | (_, Balance::Drain) if self.active.is_told(&Balance::Out) => {
                return;
            }
            (_, Balance::Out) => Balance::Out,
            (Usage::Withdrawn, _) => Balance::Drain,
            (_, balance) => balance,
        };
        self.outputs.extend(self.active.tell(now, round, balance));
    }
}
