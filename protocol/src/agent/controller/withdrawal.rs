//! Withdrawal of a service from its balancers for the time of maintenance. The service itself goes on running.

use core::time::Duration;

use crate::agent::balancer::Traffic;
use crate::agent::report::Condition;
use crate::fleet::group::Standing;
use crate::time::Instant;

use super::drain::{CHECK_EVERY, SLEEPS_FROM, drain_timeout};
use super::output::{Balance, ServiceAction};
use super::state::{AfterRecording, ServiceState};
use super::{Context, ServiceController};

/// Use of a service by its balancers, as far as maintenance decides about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    /// Balancers send requests while the service is ready.
    InUse,
    /// An earlier incarnation may have withdrawn the service. Its balancers are not told to send again.
    Undecided,
    /// Balancers send no new requests.
    Withdrawn,
}

/// Progress of a withdrawal.
#[derive(Clone, Copy, Debug)]
pub(super) struct Withdrawal {
    since: Instant,
    /// Time of the last check. After a longer gap, the node has slept.
    awake: Instant,
    /// Whether the last count of connections was 0.
    pub(super) quiet: bool,
    /// Whether the balancers have stopped sending and all requests have ended.
    is_complete: bool,
    /// Time from which the status of the service names an obstacle.
    overdue_from: Instant,
}

impl ServiceController {
    /// Follows a change of the maintenance on this node.
    pub fn set_usage(&mut self, at: Context<'_>, usage: Usage) {
        if self.usage == usage {
            return;
        }
        self.usage = usage;
        let watched = self.withdrawal.take().is_some();
        match usage {
            Usage::Withdrawn => {
                self.withdrawal = Some(Withdrawal {
                    since: at.now,
                    awake: at.now,
                    quiet: false,
                    is_complete: false,
                    overdue_from: at.now.after(self.patience(at)),
                });
                self.tell_balancer(at.now, at.round, Balance::Drain);
                self.service(ServiceAction::WatchConnections(true));
            }
            Usage::InUse | Usage::Undecided if watched => {
                self.service(ServiceAction::WatchConnections(false));
            }
            Usage::InUse | Usage::Undecided => {}
        }
        if usage == Usage::InUse {
            self.active.restart.reset(); // a person has worked on the server, so a dead service is worth another start
        }
        self.advance(at);
    }

    /// Returns the use of the service that the node's maintenance allows.
    pub fn usage(&self) -> Usage {
        self.usage
    }

    /// Returns whether nobody uses the service any more.
    pub fn is_withdrawn(&self) -> bool {
        self.withdrawal.is_some_and(|withdrawal| withdrawal.is_complete)
            && !self.is_spare_balanced()
    }

    /// Returns whether the service is proven ready, and used by its balancers again. A service that does not count for
    /// its group is not waited for.
    pub fn is_restored(&self, at: Context<'_>) -> bool {
        let spec = self.active.spec(at.library);
        // A service that has run all along may be about to restart, so only the time since its return counts.
        let ready = self.installed_ready_since().map(|ready| ready.max(self.active.told_at));
        let proven = ready.is_some_and(|ready| at.now >= self.proven_at(ready, spec));
        // A server that has missed a switch shifts as it returns. Its balancers know nothing of the new slot yet.
        let is_shifting = self.state == ServiceState::Recording(AfterRecording::Shift);
        let is_used = self.usage == Usage::InUse && !is_shifting && self.is_sent_to(at.now);
        self.assignment.standing != Standing::Counted || (proven && is_used)
    }

    pub(super) fn follow_withdrawal(&mut self, at: Context<'_>) {
        let Some(withdrawal) = self.withdrawal.filter(|it| !it.is_complete) else { return };
        // While the node slept, no balancer could query it, so that time does not count.
        let slept = at.now.since(withdrawal.awake) > SLEEPS_FROM;
        let since = if self.move_sticky_clients(at) || slept { at.now } else { withdrawal.since };
        let (settled, idle) = self.drained(&self.active, at, since);
        let quiet = withdrawal.quiet && settled;
        let is_complete = self.active.process.release().is_none() || (settled && (quiet || idle));
        if is_complete {
            self.service(ServiceAction::WatchConnections(false));
        }
        self.withdrawal =
            Some(Withdrawal { since, awake: at.now, quiet, is_complete, ..withdrawal });
        if is_complete {
            self.tell_balancer(at.now, at.round, Balance::Out);
        }
    }

    /// Returns when a withdrawal must be checked again.
    pub(super) fn withdrawal_due(&self, now: Instant) -> Option<Instant> {
        self.withdrawal.filter(|it| !it.is_complete).map(|_| now.after(CHECK_EVERY))
    }

    /// Returns the status of the service during maintenance.
    pub(super) fn withdrawal_condition(&self, now: Instant) -> Condition {
        match self.withdrawal.filter(|it| !it.is_complete) {
            None => Condition::Moving { step: "in maintenance".to_owned() },
            Some(withdrawal) if now < withdrawal.overdue_from => {
                Condition::Moving { step: "draining for maintenance".to_owned() }
            }
            Some(_) => {
                let is_settled = matches!(self.traffic(&self.active, now), Traffic::Nowhere { .. });
                Condition::Undrained { obstacle: self.drain_obstacle(&self.active, is_settled) }
            }
        }
    }

    /// Returns how long a withdrawal may take before its status names an obstacle.
    fn patience(&self, at: Context<'_>) -> Duration {
        let spec = self.active.spec(at.library);
        self.blind_wait(spec) + drain_timeout(spec)
    }
}
