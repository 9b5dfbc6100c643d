//! Status of the service, as the node reports it to the leader.

use crate::agent::report::{Condition, ServiceReport};
use crate::agent::service::Process;
use crate::time::Instant;

use super::ServiceController;
use super::state::{AfterRecording, ServiceState};
use super::withdrawal::Usage;

impl ServiceController {
    /// Returns the status of the service.
    pub fn report(&self, now: Instant) -> ServiceReport {
        let release = self.process.release().or(self.journal.installed);
        ServiceReport { release, condition: self.condition(now) }
    }

    fn condition(&self, now: Instant) -> Condition {
        let moving = |step: &str| Condition::Moving { step: step.to_owned() };
        if self.usage != Usage::InUse {
            return self.withdrawal_condition(now);
        }
        match &self.state {
            ServiceState::Steady | ServiceState::Asking { .. } if self.is_out() => {
                moving("resuming its update")
            }
            ServiceState::Steady
            | ServiceState::Asking { .. }
            | ServiceState::Recording(AfterRecording::Ask | AfterRecording::Adopt) => {
                self.steady_condition(now)
            }
            ServiceState::Recording(_) => moving("recording"),
            ServiceState::Draining { .. } => moving("draining"),
            ServiceState::Stopping => moving("stopping"),
            ServiceState::Starting => moving("starting"),
            // Reported with the proof, not after it, so that the next permit can follow as soon as the log has it.
            ServiceState::Probing { proven: true, .. } => Condition::Available,
            ServiceState::Probing { .. } if self.waits_for_balancer(now) => {
                self.hook_condition().unwrap_or(Condition::AwaitsBalancer)
            }
            ServiceState::Probing { .. } if self.is_target_ready() => Condition::Settling,
            ServiceState::Probing { .. } => moving("probing"),
            ServiceState::Failed { reason, .. } => Condition::Unready { reason: reason.clone() },
        }
    }

    pub(super) fn steady_condition(&self, now: Instant) -> Condition {
        if self.journal.installed.is_none() {
            return Condition::Absent;
        }
        if let Process::SwitchedOff { reason } = &self.process {
            return Condition::SwitchedOff { reason: reason.clone() };
        }
        if self.restart.is_frozen() && matches!(self.process, Process::Stopped { .. }) {
            return Condition::Dead { reason: self.process.complaint() };
        }
        match self.installed_ready_since() {
            Some(since) if now >= since.after(self.assignment.min_healthy) => {
                self.hook_condition().unwrap_or(Condition::Available)
            }
            Some(_) => Condition::Settling,
            None if self.process.is_unseen() => Condition::Unseen,
            None => Condition::Unready { reason: self.process.complaint() },
        }
    }

    fn is_target_ready(&self) -> bool {
        self.target.is_some_and(|target| self.process.ready_since(target).is_some())
    }

    /// Whether an earlier incarnation has left the service out of action under the open permit. If the old release
    /// serves, it has not: continuing would take it down like the first time.
    fn is_out(&self) -> bool {
        let moved = self.moving_under().is_some();
        moved && self.installed_ready_since().is_none() && !self.process.is_unseen()
    }
}
