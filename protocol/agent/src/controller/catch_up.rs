//! Catch-up of a stale service: one that has missed a rollout and has no users. It comes back only
//! with the group's release (rule Convergence of `docs/safety.md`).
//!
//! This takes no capacity away, so it needs no permit from the leader.

use super::assignment::VariableAccess;
use super::output::BalancerInstruction;
use super::{ControllerContext, ServiceController};
use crate::service::InstanceProcess;
use baton_base::id::ReleaseId;
use baton_base::mutant::{self, Mutant};
use baton_rollout::group::state::MemberState;
use baton_rollout::health::report::ServiceCondition;
use baton_rollout::maintenance::agent::ServiceUsage;

const STALE_REASON: &str =
    "it has missed a rollout, and stays out until it has the group's release";

impl ServiceController {
    /// Returns the release that the service must catch up to. That is the installed release if only
    /// its settings are stale.
    pub(crate) fn missed_release(&self) -> Option<ReleaseId> {
        let differs_from_installed = |desired_release: &ReleaseId| match self.journal.installed {
            Some(installed) => installed != *desired_release || self.has_missed_settings(installed),
            None => self.has_nothing_to_start(),
        };
        // After a switch of blue-green, the other slot takes over.
        let runs_in_spare_slot =
            |desired_release: &ReleaseId| self.spare.process.release() == Some(*desired_release);
        let desired_release =
            self.assignment.catch_up_release.filter(|_| !mutant::active(Mutant::StaleServes));
        desired_release.filter(|release| {
            differs_from_installed(release)
                && !runs_in_spare_slot(release)
                && !self.state.is_under_permit()
        })
    }

    /// Whether a member without an installed release has no process either. It has lost its state,
    /// or was absent during the group's first rollout.
    fn has_nothing_to_start(&self) -> bool {
        self.assignment.member_state != MemberState::New
            && !self.assignment.has_activation
            && self.assignment.access == VariableAccess::Open
            && matches!(self.active.process, InstanceProcess::Stopped { .. })
    }

    /// Whether the group has gone on to another release while the disk recorded the one to start.
    pub(super) fn is_start_outdated(&self) -> bool {
        let missed_release = self.missed_release().filter(|it| Some(*it) != self.journal.installed);
        missed_release.is_some()
            && self.assignment.held_permit.is_none()
            && !self.assignment.has_activation
    }

    /// Whether the service is stale, and maintenance has taken it out of its balancers.
    pub(super) fn stays_withdrawn(&self) -> bool {
        self.active.is_instructed(&BalancerInstruction::Out)
            && self.begun_permit().is_none()
            && self.missed_release().is_some()
    }

    fn stays_stopped(&self) -> bool {
        matches!(self.active.process, InstanceProcess::Stopped { .. })
            && self.missed_release().is_some()
    }

    /// Whether the installed release may start. Until the log is up to date, the node cannot know
    /// whether that release was rolled back.
    pub(super) fn may_start_installed(&mut self, context: ControllerContext<'_>) -> bool {
        if self.stays_stopped() {
            // A shared socket or a web server may have the port open.
            self.instruct_balancer(
                context.now,
                context.round,
                BalancerInstruction::Down { reason: STALE_REASON.to_owned() },
            );
            return false;
        }
        !context.awaits_log
    }

    /// Installs the release that was missed, and returns whether it did.
    pub(super) fn try_catch_up(&mut self, context: ControllerContext<'_>) -> bool {
        let Some(desired_release) =
            self.missed_release().filter(|release| context.release_manager.is_startable(*release))
        else {
            return false;
        };
        let is_running = matches!(self.active.process, InstanceProcess::Running { .. });
        if self.assignment.has_activation {
            return false; // the leader starts a rollout, and grants a permit
        } else if self.stays_stopped() {
            self.target = Some(desired_release);
            self.record_and_start();
        } else if is_running && self.stays_withdrawn() && self.usage == ServiceUsage::InUse {
            self.target = Some(desired_release);
            self.stop();
        } else {
            return false;
        }
        true
    }

    /// Whether the service has the release that it had missed, and the log does not know that yet.
    pub(super) fn has_caught_up(&self) -> bool {
        let desired_release = self.assignment.catch_up_release;
        desired_release.is_some_and(|release| !self.has_other_settings(&self.active, release))
            && desired_release == self.journal.installed
            && desired_release != self.assignment.running_release
    }

    /// Returns the status of a stale service that stays stopped or out of its balancers.
    pub(super) fn stale_condition(&self) -> Option<ServiceCondition> {
        let stays_out = self.stays_stopped() || self.stays_withdrawn();
        stays_out.then(|| ServiceCondition::Unready { reason: STALE_REASON.to_owned() })
    }
}
