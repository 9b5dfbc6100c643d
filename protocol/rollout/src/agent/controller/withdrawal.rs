//! Withdrawal of a service from its balancers for the time of maintenance. The service itself goes on running.

use core::time::Duration;

use crate::agent::report::Condition;
use crate::behind::RETURNS_WITHIN;
use crate::fleet::group::Standing;
use baton_base::time::Instant;

use super::drain::{CHECK_EVERY, Drain, Progress, return_delay};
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
                self.withdrawal = Some(Drain::new(at.now));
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
        self.withdrawal.is_some() && self.open_withdrawal().is_none() && !self.is_spare_balanced()
    }

    /// Returns whether the service is proven ready, and used by its balancers again. A service that does not count for
    /// its group is not waited for. `was_withdrawn` says whether the maintenance has taken the services out.
    pub fn is_restored(&self, at: Context<'_>, was_withdrawn: bool) -> bool {
        let spec = self.active.spec(at.library);
        // A service that has run all along may be about to restart, so only the time since its return counts.
        let ready = self.installed_ready_since().map(|ready| ready.max(self.active.told_at));
        let proven = ready.is_some_and(|ready| {
            at.now >= self.proven_at(ready, spec)
                && !(was_withdrawn
                    && self.assignment.is_behind
                    && at.now < ready.after(self.time_to_return(at)))
        });
        // A server that has missed a switch shifts as it returns. Its balancers know nothing of the new slot yet.
        let is_shifting = self.state == ServiceState::Recording(AfterRecording::Shift);
        let is_used = self.usage == Usage::InUse
            && !is_shifting
            && !self.stays_withdrawn()
            && self.state != ServiceState::Stopping
            && self.is_sent_to(at.now);
        // An absent server counts again as soon as the leader hears of it.
        matches!(self.assignment.standing, Standing::New | Standing::Quarantined)
            || (proven && is_used)
    }

    /// Returns the time that a balancer which no node reads needs to take this server back.
    pub fn time_to_return(&self, at: Context<'_>) -> Duration {
        let spec = self.active.spec(at.library);
        match (self.assignment.is_behind, self.assignment.watched) {
            (true, _) => spec.and_then(|it| it.drain.return_delay).unwrap_or(RETURNS_WITHIN),
            (false, true) => Duration::ZERO,
            (false, false) => return_delay(spec),
        }
    }

    /// Returns the drain for maintenance, unless it has ended.
    fn open_withdrawal(&self) -> Option<Drain> {
        self.withdrawal.filter(|drain| !matches!(drain.progress, Progress::Ended { .. }))
    }

    pub(super) fn follow_withdrawal(&mut self, at: Context<'_>) {
        let Some(mut drain) = self.open_withdrawal() else { return };
        if self.move_sticky_clients(at) {
            drain.ask_again(at.now);
        }
        drain = self.check_drain(drain, &self.active, at);
        if self.active.process.release().is_none() {
            drain.progress = Progress::Ended { left_open: 0 };
        }
        self.withdrawal = Some(drain);
        if self.open_withdrawal().is_none() {
            self.service(ServiceAction::WatchConnections(false));
            self.tell_balancer(at.now, at.round, Balance::Out);
        }
    }

    /// Returns when a withdrawal must be checked again.
    pub(super) fn withdrawal_due(&self, now: Instant) -> Option<Instant> {
        self.open_withdrawal().map(|_| now.after(CHECK_EVERY))
    }

    /// Returns the status of the service during maintenance.
    pub(super) fn withdrawal_condition(&self) -> Condition {
        let Some(drain) = self.withdrawal else { return Condition::moving("in maintenance", 0) };
        match drain.progress {
            Progress::Ended { left_open } => Condition::moving("in maintenance", left_open),
            Progress::AwaitsBalancers | Progress::AwaitsConnections(_) => {
                Condition::moving(&drain.in_words("draining for maintenance"), 0)
            }
            Progress::Stuck(obstacle) => {
                Condition::Undrained { obstacle: self.describe(obstacle, &self.active) }
            }
        }
    }
}
