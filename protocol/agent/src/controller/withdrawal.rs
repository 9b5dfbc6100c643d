//! Withdraws a service from its balancers during maintenance. The service itself keeps running.

use core::time::Duration;

use super::drain::{CHECK_INTERVAL, Drain, DrainProgress, return_delay};
use super::output::{BalancerInstruction, ServiceAction};
use super::state::{AfterRecording, ServiceState};
use super::{ControllerContext, ServiceController};
use baton_base::time::Instant;
use baton_rollout::group::state::MemberState;
use baton_rollout::health::report::ServiceCondition;
use baton_rollout::maintenance::agent::ServiceUsage;
use baton_traffic::balancer::external::REGISTRATION_DELAY;

impl ServiceController {
    /// Follows a change of the maintenance on this node.
    pub fn set_usage(&mut self, context: ControllerContext<'_>, usage: ServiceUsage) {
        if self.usage == usage {
            return;
        }
        self.usage = usage;
        let was_watching_connections = self.withdrawal.take().is_some();
        match usage {
            ServiceUsage::Withdrawn => {
                self.withdrawal = Some(Drain::new(context.now));
                self.instruct_balancer(context.now, context.round, BalancerInstruction::Drain);
                self.act_on_active(ServiceAction::WatchConnections(true));
            }
            ServiceUsage::InUse | ServiceUsage::Undecided if was_watching_connections => {
                self.act_on_active(ServiceAction::WatchConnections(false));
            }
            ServiceUsage::InUse | ServiceUsage::Undecided => {}
        }
        if usage == ServiceUsage::InUse {
            self.active.restart_policy.reset(); // a person has worked on the server, so a dead service is worth another start
        }
        self.advance(context);
    }

    /// Returns the use of the service that the node's maintenance allows.
    pub fn usage(&self) -> ServiceUsage {
        self.usage
    }

    /// Returns whether nobody uses the service any more.
    pub fn is_withdrawn(&self) -> bool {
        self.withdrawal.is_some()
            && self.unfinished_withdrawal().is_none()
            && !self.may_spare_get_traffic()
    }

    /// Returns whether the service is proven ready, and used by its balancers again. A service that
    /// does not count for its group is not waited for. `was_withdrawn` says whether the maintenance
    /// has taken the services out.
    pub fn is_restored(&self, context: ControllerContext<'_>, was_withdrawn: bool) -> bool {
        let spec = self.active.spec(context.release_manager);
        // A service that has run all along may be about to restart, so only the time since its
        // return counts.
        let ready_since = self
            .installed_ready_since()
            .map(|ready_since| ready_since.max(self.active.instructed_at));
        // An external balancer needs extra time to take a withdrawn server back.
        let is_proven = ready_since.is_some_and(|ready_since| {
            context.now >= self.proven_at(ready_since, spec)
                && !(was_withdrawn
                    && self.assignment.has_external_balancer
                    && context.now < ready_since.after(self.time_to_return(context)))
        });
        // A server that has missed a blue-green switch swaps its two slots as it returns. Its
        // balancers know nothing of the new slot yet.
        let is_shifting = self.state == ServiceState::Recording(AfterRecording::Shift);
        let is_used = self.usage == ServiceUsage::InUse
            && !is_shifting
            && !self.stays_withdrawn()
            && self.state != ServiceState::Stopping
            && self.receives_traffic(context.now);
        // An absent member is waited for, because it counts again as soon as the leader hears from
        // it.
        matches!(self.assignment.member_state, MemberState::New | MemberState::Quarantined)
            || (is_proven && is_used)
    }

    /// Returns the time that an unmonitored balancer needs to take this server back.
    pub fn time_to_return(&self, context: ControllerContext<'_>) -> Duration {
        let spec = self.active.spec(context.release_manager);
        match (self.assignment.has_external_balancer, self.assignment.is_watched) {
            (true, _) => spec.and_then(|it| it.drain.return_delay).unwrap_or(REGISTRATION_DELAY),
            (false, true) => Duration::ZERO,
            (false, false) => return_delay(spec),
        }
    }

    /// Returns the drain for maintenance, unless it has ended.
    fn unfinished_withdrawal(&self) -> Option<Drain> {
        self.withdrawal.filter(|drain| !matches!(drain.progress, DrainProgress::Ended { .. }))
    }

    pub(super) fn advance_withdrawal(&mut self, context: ControllerContext<'_>) {
        let Some(mut drain) = self.unfinished_withdrawal() else { return };
        if self.move_sticky_clients(context) {
            drain.restart_wait(context.now);
        }
        drain = self.check_drain(drain, &self.active, context);
        if self.active.process.release().is_none() {
            drain.progress = DrainProgress::Ended { left_open: 0 };
        }
        self.withdrawal = Some(drain);
        if self.unfinished_withdrawal().is_none() {
            self.act_on_active(ServiceAction::WatchConnections(false));
            self.instruct_balancer(context.now, context.round, BalancerInstruction::Out);
        }
    }

    /// Returns when a withdrawal must be checked again.
    pub(super) fn next_withdrawal_check_at(&self, now: Instant) -> Option<Instant> {
        self.unfinished_withdrawal().map(|_| now.after(CHECK_INTERVAL))
    }

    /// Returns the status of the service during maintenance.
    pub(super) fn withdrawal_condition(&self) -> ServiceCondition {
        let Some(drain) = self.withdrawal else {
            return ServiceCondition::moving("in maintenance", 0);
        };
        match drain.progress {
            DrainProgress::Ended { left_open } => {
                ServiceCondition::moving("in maintenance", left_open)
            }
            DrainProgress::AwaitsBalancers | DrainProgress::AwaitsConnections(_) => {
                ServiceCondition::moving(&drain.describe("draining for maintenance"), 0)
            }
            DrainProgress::Stuck(blocker) => ServiceCondition::Undrained {
                obstacle: self.describe_blocker(blocker, &self.active),
            },
        }
    }
}
