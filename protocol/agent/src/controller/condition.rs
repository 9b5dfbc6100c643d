//! Derives the status that the node reports to the leader from the controller's state.
//!
//! A permit is the leader's permission to take the service out of use, and an incarnation is one
//! run of the daemon. A service is proven once it has been ready for `min_healthy`.

use super::ServiceController;
use super::probe_failure::ProbeState;
use super::spare::SpareState;
use super::state::{AfterRecording, ServiceState};
use crate::service::InstanceProcess;
use baton_base::time::Instant;
use baton_rollout::group::state::MemberState;
use baton_rollout::health::report::{ServiceCondition, ServiceReport};
use baton_rollout::legacy_text::{PROBING, STARTING, SWITCHING};
use baton_rollout::maintenance::agent::ServiceUsage;

impl ServiceController {
    pub fn report(&self, now: Instant) -> ServiceReport {
        let release = self.active.process.release().or(self.journal.installed);
        let spare = self.spare_report(now);
        ServiceReport {
            release,
            condition: self.condition(now),
            slot: self.active.slot,
            memory_shortage: self.active.memory_shortage.filter(|_| spare.is_none()),
            spare,
            assets: self.assets.report(),
            worker_failure: self
                .active
                .workers
                .failure()
                .or_else(|| self.active.recurring_worker_failures.failure()),
            has_worker_crashed: self.active.recurring_worker_failures.has_crashed
                && self.active.workers.failure().is_some(),
            failure_extent: self.failure_extent(),
            crashes: self.crashes.clone(),
            foreign_port: self.active.foreign_port.clone(),
            notes: self.notes.clone(),
            is_unadopt_interrupted: self.is_unadopt_interrupted,
            // This only matters if there is no watched balancer and no hook.
            is_checked_as_whole: self.is_checked_as_whole
                && !self.assignment.is_watched
                && !self.assignment.has_hooks,
            files: self.files_report.clone(),
            has_hooks: self.assignment.has_hooks,
            settings: self.settings_report(),
            visit: self.visit_report(),
            start_failure: self.start_failure(now),
        }
    }

    fn condition(&self, now: Instant) -> ServiceCondition {
        let moving_condition =
            |step: &str| ServiceCondition::moving(step, self.connections_left_open);
        if self.usage != ServiceUsage::InUse {
            return self.withdrawal_condition();
        }
        if let Some(condition) = self.missing_access_condition() {
            return condition;
        }
        // Reporting the step of the update would hide that only an admin can bring the service
        // back.
        if let (InstanceProcess::SwitchedOff { reason }, Some(_)) =
            (&self.active.process, self.begun_permit())
        {
            return ServiceCondition::SwitchedOff { reason: reason.clone() };
        }
        match &self.state {
            ServiceState::Steady | ServiceState::Requesting { .. } if self.was_left_down() => {
                moving_condition("resuming its update")
            }
            ServiceState::Steady
            | ServiceState::Requesting { .. }
            | ServiceState::Recording(
                AfterRecording::Request | AfterRecording::Adopt | AfterRecording::Shift,
            ) => self.steady_condition(now),
            ServiceState::Recording(_) | ServiceState::Starting
                if self.files_report.file_switch_target.is_some() =>
            {
                moving_condition(SWITCHING)
            }
            ServiceState::Recording(_) => moving_condition("recording"),
            ServiceState::Preparing { .. } => self.steady_condition(now),
            ServiceState::Draining(drain) => moving_condition(&drain.describe("draining")),
            ServiceState::Stopping => moving_condition("stopping"),
            ServiceState::Vacant if self.assignment.leaves_group => {
                moving_condition("leaving the group")
            }
            ServiceState::Vacant => moving_condition("changing its port"),
            ServiceState::Starting => moving_condition(STARTING),
            // Reported with the proof, not after it, so that the next permit can follow as soon as
            // the log has it.
            ServiceState::Probing { is_proven: true, .. } => ServiceCondition::Available,
            ServiceState::Probing { .. }
                if self.is_target_ready() && self.awaits_visit(&self.active) =>
            {
                moving_condition(&self.active.visits.describe_step())
            }
            ServiceState::Probing { .. } if self.waits_for_balancer(now) => {
                self.hook_condition().unwrap_or(ServiceCondition::AwaitsBalancer)
            }
            ServiceState::Probing { .. } if self.is_spare_leaving() => match self.spare_state {
                SpareState::Draining(drain) => {
                    moving_condition(&drain.describe("draining the old instance"))
                }
                _ => moving_condition("retiring the old instance"),
            },
            ServiceState::Probing { .. } if !self.active.workers.is_proven() => {
                moving_condition("replacing its workers")
            }
            ServiceState::Probing { .. } if self.is_target_ready() => ServiceCondition::Settling,
            ServiceState::Probing { .. } if self.active.process.is_failing() => {
                let reason = self.active.process.unready_reason();
                moving_condition(&format!(
                    "{PROBING} ({})",
                    reason.lines().next().unwrap_or_default()
                ))
            }
            ServiceState::Probing { .. } => moving_condition(PROBING),
            ServiceState::Failed { reason, .. } => {
                ServiceCondition::Unready { reason: reason.clone() }
            }
        }
    }

    pub(super) fn steady_condition(&self, now: Instant) -> ServiceCondition {
        if self.journal.installed.is_none() {
            // The program that an activation command reloads serves with the files that it has.
            return match self.assignment.has_activation {
                true => ServiceCondition::Available,
                false => ServiceCondition::Absent,
            };
        }
        if let Some(condition) = self.stale_condition() {
            return condition;
        }
        if let Some(condition) = self.joining_condition().or_else(|| self.first_release_condition())
        {
            return condition;
        }
        let proven_at = self.installed_ready_since().map(|ready_since| {
            match self.active.proven_since == Some(ready_since) {
                true => ready_since,
                false => ready_since.after(self.min_healthy),
            }
        });
        match self.active.condition(now, proven_at) {
            ServiceCondition::Available => self
                .hook_condition()
                .or_else(|| self.worker_condition())
                .unwrap_or(ServiceCondition::Available),
            ServiceCondition::Unready { reason } if self.is_first_start(now) => {
                ServiceCondition::Moving { step: format!("{STARTING} ({reason})") }
            }
            // The first probe can take seconds, in which the leader would call the rollout blocked.
            ServiceCondition::Unseen if self.is_first_start(now) => {
                ServiceCondition::moving(STARTING, 0)
            }
            condition => condition,
        }
    }

    /// Whether the process of a new member has never been ready, and is within `ready.deadline`.
    fn is_first_start(&self, now: Instant) -> bool {
        self.assignment.member_state == MemberState::New
            && matches!(self.active.process, InstanceProcess::Running { .. })
            && self.active.probe_state == ProbeState::NeverReady
            && !self.active.restart_policy.has_exited()
            && self.active.visits.failure().is_none()
            && now < self.ready_deadline
    }

    fn is_target_ready(&self) -> bool {
        self.target.is_some_and(|target| self.active.process.ready_since(target).is_some())
    }

    /// Whether an earlier incarnation left the service down under the open permit. That is not the
    /// case while the old release serves: continuing would take it down just like a first attempt.
    fn was_left_down(&self) -> bool {
        let has_begun = self.begun_permit().is_some();
        has_begun && self.installed_ready_since().is_none() && !self.active.process.is_unprobed()
    }
}
