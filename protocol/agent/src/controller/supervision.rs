//! Supervision without a permit (the leader's permission to take the service out of use): keeps the
//! service running, installs the release of a new member, and enrolls that member in the log once
//! it is available.

use super::assignment::VariableAccess;
use super::output::{BalancerInstruction, ServiceAction};
use super::state::AfterRecording;
use super::{ControllerContext, ServiceController};
use crate::service::InstanceProcess;
use baton_rollout::group::state::MemberState;
use baton_rollout::log::command::ClusterCommand;
use baton_rollout::permit::journal::{Journal, JournalStep};

impl ServiceController {
    pub(super) fn has_pending_proposal(&self) -> bool {
        self.assignment.held_permit.is_some() || self.may_enroll() || self.is_outdated_unrecorded()
    }

    fn may_enroll(&self) -> bool {
        (self.assignment.member_state == MemberState::New || self.has_caught_up())
            && self.installed_ready_since().is_some()
    }

    pub(super) fn advance_steady(&mut self, context: ControllerContext<'_>) {
        self.sync_balancers_with_readiness(context);
        if let Some(held) = self.assignment.held_permit.clone() {
            return self.advance_permit(context, &held);
        }
        // Until the log has confirmed this incarnation (run of the daemon), this node's copy of it
        // may be stale: a permit may have been granted since, and the node may already count in its
        // group.
        if context.incarnation.is_some() {
            // The permit is closed, so the journal must not show any step under it.
            let journal = Journal {
                step: JournalStep::Nothing,
                weight: self.active.weight,
                old_front_page_status: None,
                ..self.journal
            };
            if self.journal != journal {
                self.journal = journal;
                self.persist();
            }
            if self.try_adopt_running(context)
                || self.try_install_without_permit(context)
                || self.try_follow_switch(context)
                || self.try_catch_up(context)
            {
                return;
            }
        }
        self.keep_running(context);
        self.enroll(context);
        self.propose_outdated(context);
    }

    pub(super) fn sync_balancers_with_readiness(&mut self, context: ControllerContext<'_>) {
        match &self.active.process {
            InstanceProcess::Running { ready_since: Some(_), .. } if self.is_held_back() => {
                let reason = self.active.visits.describe_step();
                self.instruct_balancer(
                    context.now,
                    context.round,
                    BalancerInstruction::Down { reason },
                );
            }
            // A hook must not be asked to take out a server that it has never put in.
            InstanceProcess::Stopped { reason: None }
                if self.assignment.is_joining
                    && self.assignment.has_hooks
                    && !self.assignment.is_watched =>
            {
                self.active
                    .instruction
                    .take_if(|(instruction, _)| *instruction == BalancerInstruction::Up);
            }
            // Otherwise the balancer would send users as soon as its own check passes. An adopted
            // service runs already, and keeps its users during its first visit.
            InstanceProcess::Stopped { reason: None } if self.assignment.is_joining => {
                let reason = "is new, and has not started yet".to_owned();
                self.instruct_balancer(
                    context.now,
                    context.round,
                    BalancerInstruction::Down { reason },
                );
            }
            InstanceProcess::Running { ready_since: Some(_), .. } => {
                self.instruct_balancer(context.now, context.round, BalancerInstruction::Up);
            }
            InstanceProcess::Running { unready: Some(reason), .. } => {
                self.handle_probe_failure(context, reason.clone())
            }
            InstanceProcess::Stopped { reason: Some(reason) }
            | InstanceProcess::SwitchedOff { reason } => {
                let reason = reason.clone();
                self.instruct_balancer(
                    context.now,
                    context.round,
                    BalancerInstruction::Down { reason },
                );
            }
            InstanceProcess::Running { .. }
            | InstanceProcess::Stopped { .. }
            | InstanceProcess::Starting { .. }
            | InstanceProcess::Unknown => {}
        }
    }

    /// Installs the release of a new member, which needs no permit without an activation command.
    fn try_install_without_permit(&mut self, context: ControllerContext<'_>) -> bool {
        let desired_release = self
            .assignment
            .installable_release
            .filter(|release| context.release_manager.is_startable(*release));
        let Some(desired_release) = desired_release else { return false };
        let is_new =
            self.assignment.member_state == MemberState::New && !self.assignment.has_activation;
        let runs_other_release =
            self.active.process.release().is_some_and(|release| release != desired_release);
        // A service that works may have users already, as after its adoption. It gets new settings
        // under a permit.
        let restart_may_help = (self.active.process.is_failing() || self.is_held_back())
            && (self.has_other_settings(&self.active, desired_release)
                || (self.assignment.is_retry && self.active.may_be_outdated()));
        let is_installed = self.journal.installed == Some(desired_release)
            && !runs_other_release
            && !restart_may_help;
        if !is_new
            || is_installed
            || self.assignment.access != VariableAccess::Open
            || self.active.process == InstanceProcess::Unknown
        {
            return false;
        }
        self.target = Some(desired_release);
        if self.active.process.release().is_some() {
            self.stop()
        } else {
            self.record_and_start()
        }
        true
    }

    /// Records the running release as installed. A journal from a restored disk names an older
    /// release, which would be started after the next crash.
    fn try_adopt_running(&mut self, context: ControllerContext<'_>) -> bool {
        let InstanceProcess::Running { release, .. } = self.active.process else { return false };
        // A new member may only run the release that it is to install, for example that of an
        // adopted service.
        let is_new = self.assignment.member_state == MemberState::New;
        let is_unexpected_release = is_new && self.assignment.installable_release != Some(release);
        let is_already_installed = self.journal.installed == Some(release);
        if is_unexpected_release
            || is_already_installed
            || !context.release_manager.is_staged(release)
        {
            return false;
        }
        self.journal.installed = Some(release);
        self.write_journal_then(AfterRecording::Adopt);
        true
    }

    pub(super) fn keep_running(&mut self, context: ControllerContext<'_>) {
        let Some(installed) = self.journal.installed else { return };
        if self.may_start_installed(context) && self.active.try_start(context.now, installed) {
            self.act_on_active(ServiceAction::Start { release: installed });
        }
    }

    /// Proposes to record which settings the node has changed since the service was started.
    fn propose_outdated(&mut self, context: ControllerContext<'_>) {
        let Some(incarnation) = context.incarnation.filter(|_| self.is_outdated_unrecorded())
        else {
            return;
        };
        if self.try_reserve_proposal(context.now) {
            let (group, changed) = (self.group.clone(), self.outdated_settings());
            self.propose(ClusterCommand::Outdated {
                group,
                changed_settings: changed,
                incarnation,
            });
        }
    }

    /// Whether the log's record of this service's changed settings differs from the facts.
    fn is_outdated_unrecorded(&self) -> bool {
        let is_running = matches!(self.active.process, InstanceProcess::Running { .. });
        is_running && self.outdated_settings() != self.assignment.outdated_settings
    }

    fn enroll(&mut self, context: ControllerContext<'_>) {
        let Some(incarnation) = context.incarnation else { return };
        let Some(release) = self.journal.installed.filter(|_| self.may_enroll()) else { return };
        if self.steady_condition(context.now).is_available()
            && self.try_reserve_proposal(context.now)
        {
            let (group, rollout) = (self.group.clone(), self.assignment.last_rollout);
            self.propose(ClusterCommand::Enroll { group, release, rollout, incarnation });
        }
    }
}
