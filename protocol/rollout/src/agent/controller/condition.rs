//! Status of the service, as the node reports it to the leader.

use crate::agent::report::{Condition, ServiceReport};
use crate::agent::service::Process;
use crate::fleet::group::Standing;
use crate::released_text::{PROBING, STARTING, SWITCHING};
use baton_base::time::Instant;

use super::ServiceController;
use super::ailment::Ailment;
use super::spare::SpareState;
use super::state::{AfterRecording, ServiceState};
use super::withdrawal::Usage;

impl ServiceController {
    /// Returns the status of the service.
    pub fn report(&self, now: Instant) -> ServiceReport {
        let release = self.active.process.release().or(self.journal.installed);
        let spare = self.spare_report(now);
        ServiceReport {
            release,
            condition: self.condition(now),
            slot: self.active.slot,
            shortage: self.active.shortage.filter(|_| spare.is_none()),
            spare,
            assets: self.assets_report(),
            worker_failure: self
                .active
                .workers
                .failure()
                .or_else(|| self.active.worker_relapses.failure()),
            failing: self.failing(),
            crashes: self.crashes.clone(),
            foreign_port: self.active.foreign_port.clone(),
            notes: self.notes.clone(),
            is_half_given_back: self.is_half_given_back,
            is_checked_as_whole: self.is_checked_as_whole
                && !self.assignment.watched
                && !self.assignment.has_hooks,
            files: self.files.clone(),
            has_hooks: self.assignment.has_hooks,
            settings: self.settings_report(),
            visit: self.visit_report(),
        }
    }

    fn condition(&self, now: Instant) -> Condition {
        let moving = |step: &str| Condition::moving(step, self.left_open);
        if self.usage != Usage::InUse {
            return self.withdrawal_condition();
        }
        if let Some(locked) = self.locked_condition() {
            return locked;
        }
        // The step of a holder would hide that only a person can bring its service back.
        if let (Process::SwitchedOff { reason }, Some(_)) =
            (&self.active.process, self.moving_under())
        {
            return Condition::SwitchedOff { reason: reason.clone() };
        }
        match &self.state {
            ServiceState::Steady | ServiceState::Asking { .. } if self.is_out() => {
                moving("resuming its update")
            }
            ServiceState::Steady
            | ServiceState::Asking { .. }
            | ServiceState::Recording(
                AfterRecording::Ask | AfterRecording::Adopt | AfterRecording::Shift,
            ) => self.steady_condition(now),
            ServiceState::Recording(_) | ServiceState::Starting
                if self.files.switches_to.is_some() =>
            {
                moving(SWITCHING)
            }
            ServiceState::Recording(_) => moving("recording"),
            ServiceState::Preparing { .. } => self.steady_condition(now),
            ServiceState::Draining(drain) => moving(&drain.in_words("draining")),
            ServiceState::Stopping => moving("stopping"),
            ServiceState::Vacant if self.assignment.leaves => moving("leaving the group"),
            ServiceState::Vacant => moving("changing its port"),
            ServiceState::Starting => moving(STARTING),
            // Reported with the proof, not after it, so that the next permit can follow as soon as the log has it.
            ServiceState::Probing { proven: true, .. } => Condition::Available,
            ServiceState::Probing { .. }
                if self.is_target_ready() && self.awaits_visit(&self.active) =>
            {
                moving(&self.active.visitor.step())
            }
            ServiceState::Probing { .. } if self.waits_for_balancer(now) => {
                self.hook_condition().unwrap_or(Condition::AwaitsBalancer)
            }
            ServiceState::Probing { .. } if self.is_spare_leaving() => match self.spare_state {
                SpareState::Draining(drain) => moving(&drain.in_words("draining the old instance")),
                _ => moving("retiring the old instance"),
            },
            ServiceState::Probing { .. } if !self.active.workers.is_proven() => {
                moving("replacing its workers")
            }
            ServiceState::Probing { .. } if self.is_target_ready() => Condition::Settling,
            ServiceState::Probing { .. } if self.active.process.is_failing() => {
                let complaint = self.active.process.complaint();
                moving(&format!("{PROBING} ({})", complaint.lines().next().unwrap_or_default()))
            }
            ServiceState::Probing { .. } => moving(PROBING),
            ServiceState::Failed { reason, .. } => Condition::Unready { reason: reason.clone() },
        }
    }

    pub(super) fn steady_condition(&self, now: Instant) -> Condition {
        if self.journal.installed.is_none() {
            return Condition::Absent;
        }
        if let Some(condition) = self.stale_condition() {
            return condition;
        }
        let proven_at = self.installed_ready_since().map(|ready| {
            match self.active.proven_since == Some(ready) {
                true => ready,
                false => ready.after(self.assignment.min_healthy),
            }
        });
        match self.active.condition(now, proven_at) {
            Condition::Available => self
                .hook_condition()
                .or_else(|| self.worker_condition())
                .unwrap_or(Condition::Available),
            Condition::Unready { reason } if self.is_first_start(now) => {
                Condition::Moving { step: format!("{STARTING} ({reason})") }
            }
            // The first probe can take seconds, in which the leader would call the rollout blocked.
            Condition::Unseen if self.is_first_start(now) => Condition::moving(STARTING, 0),
            condition => condition,
        }
    }

    /// Whether the process of a new member has never been ready, and is within `ready.deadline`.
    fn is_first_start(&self, now: Instant) -> bool {
        self.assignment.standing == Standing::New
            && matches!(self.active.process, Process::Running { .. })
            && self.active.ailment == Ailment::NeverReady
            && !self.active.restart.has_ended()
            && self.active.visitor.failure().is_none()
            && now < self.starts_until
    }

    fn is_target_ready(&self) -> bool {
        self.target.is_some_and(|target| self.active.process.ready_since(target).is_some())
    }

    /// Whether an earlier incarnation has left the service out of action under the open permit. If the old release
    /// serves, it has not: continuing would take it down like the first time.
    fn is_out(&self) -> bool {
        let moved = self.moving_under().is_some();
        moved && self.installed_ready_since().is_none() && !self.active.process.is_unseen()
    }
}
