//! Replaces the old release with the new one: drain, stop, write the journal, start.
//!
//! This happens under a permit (the leader's permission to take the service out of use) once the
//! log has confirmed the node's `Begin`.

use super::assignment::HeldPermit;
use super::drain::Drain;
use super::output::{BalancerInstruction, ServiceAction};
use super::state::{AfterRecording, ServiceState};
use super::{ControllerContext, ServiceController};
use crate::service::InstanceProcess;
use baton_base::failpoint::{self, Failpoint};
use baton_base::mutant::{self, Mutant};

impl ServiceController {
    /// Chooses the next step from the process that is running.
    pub(super) fn continue_replacement(&mut self, context: ControllerContext<'_>) {
        (self.overdue_since, self.connections_left_open) = (None, 0);
        let running_release = self.active.process.release();
        if running_release.is_some()
            && running_release == self.target
            && !self.needs_restart()
            && !self.retry_needs_restart()
        {
            // A new daemon repeats a start that was cut short. The probe's deadline begins after
            // it.
            self.enter(match self.active.process {
                InstanceProcess::Starting { .. } => ServiceState::Starting,
                _ => ServiceState::Probing { since: context.now, is_proven: false },
            });
        } else if self.goes_side_by_side() {
            self.prepare(context);
        } else {
            self.replace_in_place(context);
        }
    }

    /// Replaces the service in its own slot: the old release leaves first.
    pub(super) fn replace_in_place(&mut self, context: ControllerContext<'_>) {
        let running_release = self.active.process.release();
        let is_begin_just_confirmed =
            matches!(self.state, ServiceState::Recording(AfterRecording::Move { .. }));
        if running_release.is_some()
            && self.assignment.side_by_side.is_some()
            && !is_begin_just_confirmed
        {
            // The side-by-side steps took no capacity away. The first step that does needs a recent
            // `Begin`, so request one again.
            self.enter(ServiceState::Steady);
        } else if running_release.is_some() && mutant::active(Mutant::DrainLeftOut) {
            self.stop();
        } else if running_release.is_some() && !self.is_file_switch(context) {
            self.enter(ServiceState::Draining(Drain::new(context.now)));
            self.instruct_balancer(context.now, context.round, BalancerInstruction::Drain);
            self.act_on_active(ServiceAction::WatchConnections(true));
        } else {
            self.record_and_start();
        }
    }

    fn is_file_switch(&self, context: ControllerContext<'_>) -> bool {
        self.target
            .is_some_and(|release| self.can_switch_files_to(context.release_manager, release))
            && !mutant::active(Mutant::FilesDrained)
    }

    /// Whether the permit demands a restart that has not happened yet.
    pub(super) fn needs_restart(&self) -> bool {
        self.begun_permit().is_some_and(|held_permit| {
            let runs_permit_release = self.active.process.release() == Some(held_permit.release);
            (held_permit.forces_restart && self.restarted_under != Some(held_permit.id))
                || (runs_permit_release && self.runs_other_settings(&self.active))
        })
    }

    /// Whether a retry needs a new process, because an admin may have corrected the configuration
    /// since the failure.
    fn retry_needs_restart(&self) -> bool {
        let is_retry = match self.state {
            ServiceState::Recording(AfterRecording::Move { untouched: false, .. }) => {
                self.assignment.is_retry
                    || self.begun_permit().is_some_and(|held_permit| held_permit.has_failed)
            }
            // The proof of a process that is ready may be on its way, and would close the permit
            // during the restart.
            ServiceState::Failed { .. } => self.active.process.is_failing(),
            _ => false,
        };
        is_retry && self.active.may_be_outdated()
    }

    /// Follows a permit whose release or settings have changed, or that is closed.
    pub(super) fn retarget(&mut self, context: ControllerContext<'_>) {
        if !self.state.is_under_permit() {
            return;
        }
        let Some(held_permit) = self.begun_permit() else {
            // Closed by this node's proof or by an operator. A new permit in the same update has
            // not begun.
            failpoint::reach(Failpoint::Closed);
            self.enter(ServiceState::Steady);
            (self.target, self.connections_left_open) = (None, 0);
            self.active.restart_policy.reset();
            self.act_on_active(ServiceAction::WatchConnections(false));
            return;
        };
        let release = held_permit.release;
        let has_target_changed = self.target != Some(release)
            || self.target_settings != self.assignment.settings.for_release(release);
        if has_target_changed && !self.awaits_correction(context) {
            self.set_target(Some(release));
            self.repeat_at = context.now;
            self.continue_replacement(context);
        }
    }

    /// Whether a later rollout has taken the permit over, and its release has not arrived yet. Any
    /// step would end in a failure, for which that release would be blamed.
    pub(super) fn awaits_correction(&self, context: ControllerContext<'_>) -> bool {
        let is_moving =
            self.state.is_under_permit() || matches!(self.state, ServiceState::Stopping);
        self.begun_permit().filter(|_| is_moving).is_some_and(|held_permit| {
            self.target != Some(held_permit.release)
                && !held_permit.is_rollback
                && !context.release_manager.is_staged(held_permit.release)
        })
    }

    /// Returns the open permit, if the journal records that the replacement has begun under it.
    pub(super) fn begun_permit(&self) -> Option<&HeldPermit> {
        self.assignment
            .held_permit
            .as_ref()
            .filter(|held_permit| self.journal.begun_permit() == Some(held_permit.id))
    }

    pub(super) fn stop(&mut self) {
        self.act_on_active(ServiceAction::WatchConnections(false));
        self.act_on_active(ServiceAction::Stop);
        self.enter(ServiceState::Stopping);
    }

    pub(super) fn advance_stopping(&mut self) {
        if matches!(self.active.process, InstanceProcess::Stopped { .. }) {
            self.record_and_start();
        }
    }

    pub(super) fn record_and_start(&mut self) {
        if self.stays_vacant() {
            return self.enter(ServiceState::Vacant);
        }
        if let Some((release, permit)) =
            self.begun_permit().map(|held_permit| (held_permit.release, held_permit.id))
        {
            self.set_target(Some(release));
            self.restarted_under = Some(permit);
        }
        self.journal.installed = self.target.or(self.journal.installed);
        self.journal.weight = self.assigned_weight();
        self.write_journal_then(AfterRecording::Start);
    }

    pub(super) fn start(&mut self) {
        let Some(release) = self.journal.installed else {
            self.enter(ServiceState::Steady);
            return;
        };
        self.active.restart_policy.reset();
        self.active.process = InstanceProcess::Starting { release };
        self.act_on_active(ServiceAction::Start { release });
        self.enter(ServiceState::Starting);
    }

    pub(super) fn advance_starting(&mut self, context: ControllerContext<'_>) {
        match &self.active.process {
            InstanceProcess::Running { .. } => {
                self.overdue_since = None;
                let probing = ServiceState::Probing { since: context.now, is_proven: false };
                let is_under_permit = self.begun_permit().is_some();
                self.enter(if is_under_permit { probing } else { ServiceState::Steady });
                self.advance(context);
            }
            InstanceProcess::Stopped { .. } | InstanceProcess::SwitchedOff { .. }
                if self.begun_permit().is_some() =>
            {
                self.give_up(context, self.active.process.unready_reason());
            }
            InstanceProcess::SwitchedOff { .. } => self.enter(ServiceState::Steady),
            InstanceProcess::Stopped { .. } => {
                self.active.restart_policy.record_exit(context.now);
                self.enter(ServiceState::Steady);
            }
            InstanceProcess::Unknown | InstanceProcess::Starting { .. } => {}
        }
    }
}
