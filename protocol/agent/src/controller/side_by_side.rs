//! Side-by-side replacement: the new release starts in the spare slot, beside the active one. Once
//! it is proven (ready for `min_healthy`), the slots swap roles, which is called the shift.
//!
//! The old instance keeps serving through both steps. The `spare` module takes it out of use
//! afterward. A permit is the leader's permission for the replacement.

use super::assignment::HeldPermit;
use super::output::ServiceAction;
use super::readiness::start_timeout;
use super::spare::SpareState;
use super::state::{AfterRecording, ServiceState};
use super::timing::probe_time;
use super::{ControllerContext, ServiceController};
use baton_base::failpoint::{self, Failpoint};
use baton_base::id::ReleaseId;
use baton_base::mutant::{self, Mutant};
use baton_base::slot::SideBySide;
use baton_base::time::Instant;
use baton_problem::fix::Fix;
use baton_rollout::log::command::{CloseProof, ClusterCommand};
use baton_rollout::maintenance::agent::ServiceUsage;

impl ServiceController {
    /// Returns whether the target starts in the spare slot. Otherwise it takes the place of the
    /// active instance.
    pub(super) fn goes_side_by_side(&self) -> bool {
        let is_failing = self.active.process.is_failing();
        match self.assignment.side_by_side {
            _ if self.begun_permit().is_some_and(|held_permit| held_permit.only_prepares) => true,
            _ if self.assignment.leaves_group => false,
            None => false,
            // A failing instance would answer the probes that are meant for the other one.
            Some(SideBySide::Socket) => !is_failing,
            // If only the spare still serves, it has to stay.
            Some(SideBySide::Port(_)) => {
                let spare_runs_target = self.is_spare_usable();
                !is_failing
                    || !self.may_spare_get_traffic()
                    || (spare_runs_target && !self.spare.process.is_failing())
            }
        }
    }

    /// Whether the spare runs the target as the permit wants it.
    fn is_spare_usable(&self) -> bool {
        self.spare.process.release() == self.target
            && !self.needs_restart()
            && !self.runs_other_settings(&self.spare)
    }

    /// Begins to prepare the target. A spare that already runs it is used, unless the permit
    /// demands a restart.
    pub(super) fn prepare(&mut self, context: ControllerContext<'_>) {
        let is_slot_cleared = self.is_spare_usable();
        self.spare.restart_policy.reset();
        self.act_on_active(ServiceAction::WatchConnections(false));
        self.enter(ServiceState::Preparing { since: context.now, is_slot_cleared });
    }

    pub(super) fn advance_preparing(
        &mut self,
        context: ControllerContext<'_>,
        since: Instant,
        is_slot_cleared: bool,
    ) {
        let Some(held_permit) = self.begun_permit().cloned() else { return };
        if !self.goes_side_by_side() {
            return self.replace_in_place(context);
        }
        self.sync_balancers_with_readiness(context);
        self.keep_running(context);
        if !self.can_shift(context) {
            return self.give_up(context, self.missing_balancer_message());
        }
        if !is_slot_cleared && self.is_spare_empty() {
            self.overdue_since = None;
            return self
                .enter(ServiceState::Preparing { since: context.now, is_slot_cleared: true });
        }
        if is_slot_cleared && self.is_spare_proven(context.now, held_permit.release) {
            failpoint::reach(Failpoint::Prepared);
            return if held_permit.only_prepares {
                self.close_prepared(context, &held_permit)
            } else {
                self.shift()
            };
        }
        if let Some(reason) = self.preparation_failure(context, since, is_slot_cleared) {
            self.give_up(context, reason);
        }
    }

    /// Returns why the target will not get ready in the spare slot.
    fn preparation_failure(
        &mut self,
        context: ControllerContext<'_>,
        since: Instant,
        is_slot_cleared: bool,
    ) -> Option<String> {
        let spec = self.target_spec(context.release_manager);
        let deadline = since.after(start_timeout(spec));
        if !is_slot_cleared {
            let deadline =
                deadline.after(self.assignment.min_healthy + self.unmonitored_balancer_wait(spec));
            let is_stuck = self.spare_state == SpareState::InUse
                && self.has_timed_out(context.now, deadline, probe_time(spec));
            let stuck_message = "its second instance cannot make room, because the balancer does not send to the first";
            return self
                .spare_drain_failure(context)
                .or_else(|| is_stuck.then(|| stuck_message.to_owned()));
        }
        if let Some(failure) = self.spare.visits.failure() {
            return Some(failure);
        }
        if self.spare.ready_since().is_some() {
            self.overdue_since = None;
            return None;
        }
        let has_failed = self.spare.restart_policy.has_exited()
            || self.has_timed_out(context.now, deadline, probe_time(spec));
        has_failed.then(|| self.spare.hook_error().unwrap_or_else(|| self.spare.timeout_reason()))
    }

    /// Returns whether a known balancer or a shared socket can send the users to the other slot.
    pub(super) fn can_shift(&self, context: ControllerContext<'_>) -> bool {
        match self.assignment.side_by_side {
            None => false,
            Some(SideBySide::Socket) => true,
            Some(SideBySide::Port(_)) => self.has_known_balancer(context.release_manager),
        }
    }

    fn missing_balancer_message(&self) -> String {
        let group = &self.group;
        let local_nginx_hint = format!(
            "let each server have its own nginx: {}",
            Fix::create_group(group).option("--behind", "ADDRESS_OF_THE_BALANCER")
        );
        match self.is_checked_as_whole {
            true => format!(
                "its balancer checks the whole server, and so cannot send the users to its \
                 second_port. For two slots, {local_nginx_hint}"
            ),
            false => format!(
                "no balancer is known that would send the users to its second_port. On HAProxy's \
                 server, run: {}. For nginx: baton lb nginx. For other balancers, \
                 {local_nginx_hint}",
                Fix::apply_haproxy(group)
            ),
        }
    }

    /// Returns whether the spare has been ready on `release` for `min_healthy`.
    pub(super) fn is_spare_proven(&self, now: Instant, release: ReleaseId) -> bool {
        let is_ready_long_enough = |ready_since| {
            now.since(ready_since) >= self.assignment.min_healthy
                || mutant::active(Mutant::ShiftUnproven)
        };
        self.spare_state != SpareState::Retiring
            && self.spare.process.ready_since(release).is_some_and(is_ready_long_enough)
            && !self.awaits_visit(&self.spare)
    }

    fn close_prepared(&mut self, context: ControllerContext<'_>, held_permit: &HeldPermit) {
        if let Some(incarnation) =
            context.incarnation.filter(|_| self.try_reserve_proposal(context.now))
        {
            let proof = CloseProof::Prepared {
                release: held_permit.release,
                slot: self.spare.slot,
                rollout: held_permit.rollout,
            };
            self.propose(ClusterCommand::Close { permit: held_permit.id, incarnation, proof });
        }
    }

    /// Returns the release to which a blue-green switch in the log has moved this node, unless it
    /// is installed already.
    pub(super) fn pending_switch_release(&self) -> Option<ReleaseId> {
        let may_follow = self.assignment.side_by_side.is_some()
            && self.assignment.held_permit.is_none()
            && !self.has_caught_up();
        self.assignment
            .running_release
            .filter(|release| may_follow && self.journal.installed != Some(*release))
    }

    /// Follows a switch in the log, and returns whether it did. This takes no capacity away, so it
    /// needs no permit.
    pub(super) fn try_follow_switch(&mut self, context: ControllerContext<'_>) -> bool {
        let is_due = self.usage == ServiceUsage::InUse
            && !self.runs_other_settings(&self.spare)
            && self
                .pending_switch_release()
                .is_some_and(|it| self.is_spare_proven(context.now, it));
        if is_due {
            self.shift();
        }
        is_due
    }

    /// Makes the spare the active instance. The balancers hear of it when the journal is on disk:
    /// after a crash before that, the old instance is still the only one in use.
    fn shift(&mut self) {
        self.outputs.push_back(self.spare.action(ServiceAction::WatchConnections(false)));
        core::mem::swap(&mut self.active, &mut self.spare);
        self.announce_roles();
        self.active.workers.forget_failure();
        self.active.recurring_worker_failures = Default::default();
        self.spare_state = SpareState::InUse;
        self.restarted_under = self.begun_permit().map(|held_permit| held_permit.id);
        self.journal.slot = self.active.slot;
        self.journal.spare =
            core::mem::replace(&mut self.journal.installed, self.active.process.release());
        self.journal.weight = self.assigned_weight();
        if self.shares_socket() {
            // The new instance was proven on a private socket. It gets the shared socket at its
            // next start, and from then on its state represents the server.
            (self.spare.instruction, self.spare.last_hook) = (None, None);
            self.write_journal_then(AfterRecording::Start);
        } else {
            self.write_journal_then(AfterRecording::Shift);
        }
    }

    /// Tells both slots which of them is active.
    pub(super) fn announce_roles(&mut self) {
        if self.assignment.side_by_side.is_some() {
            self.outputs.push_back(self.spare.action(ServiceAction::SetActive(false)));
            self.act_on_active(ServiceAction::SetActive(true));
        }
    }

    /// Continues once the new roles are on disk.
    pub(super) fn on_shifted(&mut self, context: ControllerContext<'_>) {
        failpoint::reach(Failpoint::Shifted);
        self.overdue_since = None;
        let probing = ServiceState::Probing { since: context.now, is_proven: false };
        self.enter(if self.begun_permit().is_some() { probing } else { ServiceState::Steady });
    }

    pub(super) fn shares_socket(&self) -> bool {
        self.assignment.side_by_side == Some(SideBySide::Socket)
    }
}
