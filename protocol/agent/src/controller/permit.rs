//! Steps between the grant of a permit (the leader's permission to take the service out of use) and
//! the first disruptive step (rule Two steps of `docs/safety.md`).
//!
//! A grant may arrive late, after a partition or from a restored disk. So the node that holds the
//! permit proposes `Begin` with a nonce, and acts only if the log echoes that nonce in time. It
//! writes the request to disk before sending it, and the confirmation before acting. A "move" is
//! any step that changes the service under the permit. An incarnation is one run of the daemon.

use super::assignment::{HeldPermit, VariableAccess};
use super::readiness::stop_timeout;
use super::state::{AfterRecording, ServiceState};
use super::{ControllerContext, ServiceController};
use crate::releases::ReleaseManager;
use crate::service::InstanceProcess;
use baton_base::failpoint::{self, Failpoint};
use baton_base::id::{Incarnation, Nonce, PermitId};
use baton_base::mutant::{self, Mutant};
use baton_base::time::Instant;
use baton_rollout::log::command::{CloseProof, ClusterCommand};
use baton_rollout::permit::journal::JournalStep;
use baton_rollout::permit::state::PermitPhase;
use baton_rollout::permit::timing::{
    BEGIN_TIMEOUT, ECHO_TIMEOUT, REJECTION_BACKOFF, REPEAT_INTERVAL,
};

impl ServiceController {
    /// Takes the next step under a permit, if nothing was moved in this incarnation.
    pub(super) fn advance_permit(
        &mut self,
        context: ControllerContext<'_>,
        held_permit: &HeldPermit,
    ) {
        self.keep_running(context); // until it may move, however long that takes
        let untouched =
            self.is_untouched(context, held_permit) || mutant::active(Mutant::MoveForgotten);
        let is_up_to_date = self.active.process.ready_since(held_permit.release).is_some()
            && !held_permit.forces_restart
            && !self.runs_other_settings(&self.active);
        let is_switched_off = matches!(self.active.process, InstanceProcess::SwitchedOff { .. });
        // A repair may take long, and another server can use the permit meanwhile.
        let nothing_to_do = is_up_to_date
            || is_switched_off
            || !held_permit.may_start
            || context.release_manager.is_damaged(held_permit.release);
        // Once "never began" was proposed it must stay true, as the proposal may arrive late. The
        // log refuses it in a new incarnation, as it names the old one.
        let handed_back = self.handed_back == Some(held_permit.id);
        if handed_back || (untouched && nothing_to_do) {
            return self.close_never_begun(context, held_permit.id);
        }
        // While the process is unknown, an earlier incarnation may still be stopping it.
        let is_process_known = self.active.process != InstanceProcess::Unknown;
        let may_request = is_process_known
            && context.release_manager.is_startable(held_permit.release)
            && self.assignment.access == VariableAccess::Open
            && !self.changes_port_before_begin();
        let Some(incarnation) = context.incarnation.filter(|_| may_request) else { return };
        let is_baseline_visit_done = !untouched || self.has_visited_old(context, held_permit);
        if untouched && self.journal.step != JournalStep::Asked(held_permit.id, incarnation) {
            // Without this record, a crash after `Begin` would leave a journal that cannot tell
            // whether anything was moved. The permit could then never be handed back.
            self.record_request(held_permit.id, incarnation);
            if !mutant::active(Mutant::AskBeforePersist) {
                return;
            }
        }
        if is_baseline_visit_done {
            self.start_request(context, held_permit, context.now);
        }
    }

    /// Whether nothing was moved under this permit, in any incarnation.
    ///
    /// If an earlier incarnation has begun, a journal without a move is not enough, because an
    /// older disk may have been restored. The journal must then record a request from that
    /// incarnation or a later one, and the installed release must run.
    fn is_untouched(&self, context: ControllerContext<'_>, held_permit: &HeldPermit) -> bool {
        match (self.journal.step, held_permit.phase) {
            (JournalStep::Begun(permit), _) if permit == held_permit.id => false,
            (_, PermitPhase::Granted) => true,
            (
                JournalStep::Asked(permit, request_incarnation),
                PermitPhase::Begun { incarnation, .. },
            ) => {
                let is_current = Some(request_incarnation) == context.incarnation;
                let runs_installed_release =
                    self.active.process.release() == self.journal.installed;
                permit == held_permit.id
                    && (is_current
                        || (incarnation <= request_incarnation && runs_installed_release))
            }
            (JournalStep::Nothing | JournalStep::Begun(_), PermitPhase::Begun { .. }) => false,
        }
    }

    fn record_request(&mut self, permit: PermitId, incarnation: Incarnation) {
        self.journal.step = JournalStep::Asked(permit, incarnation);
        self.write_journal_then(AfterRecording::Request);
    }

    /// Starts over, because writing the journal took so long that the echo is too old.
    pub(super) fn retry_after_late_echo(
        &mut self,
        context: ControllerContext<'_>,
        untouched: bool,
    ) {
        self.enter(ServiceState::Steady);
        if let (Some(permit), Some(incarnation), true) =
            (self.journal.begun_permit(), context.incarnation, untouched)
        {
            self.record_request(permit, incarnation);
        }
    }

    /// Keeps the service running until the request is on disk.
    pub(super) fn advance_recording_request(&mut self, context: ControllerContext<'_>) {
        self.sync_balancers_with_readiness(context);
        self.keep_running(context);
    }

    fn close_never_begun(&mut self, context: ControllerContext<'_>, permit: PermitId) {
        self.enter(ServiceState::Steady);
        let Some(incarnation) = context.incarnation else { return };
        if self.try_reserve_proposal(context.now) {
            self.handed_back = Some(permit);
            self.propose(ClusterCommand::Close {
                permit,
                incarnation,
                proof: CloseProof::NeverBegan,
            });
        }
    }

    /// Gives the permit back once the service is proven to serve, whatever an earlier incarnation
    /// has begun. Otherwise two holders could wait for each other.
    fn close_serving(
        &mut self,
        context: ControllerContext<'_>,
        incarnation: Incarnation,
        held_permit: &HeldPermit,
    ) {
        let is_proven = self
            .proven_serving_at(context.release_manager)
            .is_some_and(|proven_at| proven_at <= context.now);
        let (Some(release), PermitPhase::Begun { nonce, .. }) =
            (self.journal.installed, held_permit.phase)
        else {
            return;
        };
        if is_proven && self.try_reserve_proposal(context.now) {
            let (permit, proof) =
                (held_permit.id, CloseProof::Serves { release, begin_nonce: nonce });
            self.propose(ClusterCommand::Close { permit, incarnation, proof });
        }
    }

    /// Returns when the installed release is proven to serve. A stop that an earlier incarnation
    /// has requested must have had time to take effect.
    pub(super) fn proven_serving_at(&self, release_manager: &ReleaseManager) -> Option<Instant> {
        let spec = self.journal.installed.and_then(|release| release_manager.service(release));
        let ready_since = self.installed_ready_since()?;
        Some(self.proven_at(ready_since, spec).max(ready_since.after(stop_timeout(spec))))
    }

    /// Starts a request to begin, with a higher nonce than any before. The log refuses lower
    /// nonces, so that a late copy of an earlier request cannot replace this one.
    fn start_request(
        &mut self,
        context: ControllerContext<'_>,
        held_permit: &HeldPermit,
        first_request_time: Instant,
    ) {
        failpoint::reach(Failpoint::Granted);
        let logged_nonce = match held_permit.phase {
            PermitPhase::Begun { nonce, .. } => nonce,
            PermitPhase::Granted => Nonce::default(),
        };
        let nonce = self.nonce.max(logged_nonce).next();
        self.nonce = nonce;
        self.enter(ServiceState::Requesting {
            permit: held_permit.id,
            nonce,
            first_requested_at: first_request_time,
            nonce_requested_at: context.now,
            retry_at: context.now,
            rejections: REJECTION_BACKOFF,
        });
        if mutant::active(Mutant::BeginWithoutEcho) {
            return self.record_begun(context, held_permit.id, context.now);
        }
        self.advance(context);
    }

    pub(super) fn advance_request(&mut self, context: ControllerContext<'_>) {
        let ServiceState::Requesting {
            permit,
            nonce,
            first_requested_at: first,
            nonce_requested_at: since,
            retry_at: retry_due_at,
            rejections,
        } = self.state
        else {
            return;
        };
        self.sync_balancers_with_readiness(context);
        // The same update may close this permit and bring another one.
        let Some(held_permit) =
            self.assignment.held_permit.clone().filter(|held_permit| held_permit.id == permit)
        else {
            self.enter(ServiceState::Steady);
            return self.advance(context);
        };
        let Some(incarnation) = context.incarnation else { return };
        // `Begin` was committed on the health reports of its time. An old echo, or the echo of an
        // earlier request, says nothing about the current state of the other servers.
        let in_time = context.now.since(since) <= ECHO_TIMEOUT || mutant::active(Mutant::LateEcho);
        if in_time && held_permit.phase == (PermitPhase::Begun { incarnation, nonce }) {
            return self.record_begun(context, held_permit.id, since);
        }
        let is_switched_off = matches!(self.active.process, InstanceProcess::SwitchedOff { .. });
        if context.now.since(first) >= BEGIN_TIMEOUT || is_switched_off || !held_permit.may_start {
            if self.is_untouched(context, &held_permit) {
                return self.close_never_begun(context, held_permit.id);
            }
            if self.installed_ready_since().is_some() && self.receives_traffic(context.now) {
                return self.close_serving(context, incarnation, &held_permit);
            }
        }
        if !in_time {
            return self.start_request(context, &held_permit, first);
        }
        self.keep_running(context);
        if context.now >= retry_due_at {
            let retry_at = context.now.after(REPEAT_INTERVAL);
            self.enter(ServiceState::Requesting {
                permit,
                nonce,
                first_requested_at: first,
                nonce_requested_at: since,
                retry_at,
                rejections,
            });
            self.propose(ClusterCommand::Begin { permit, incarnation, nonce });
        }
    }

    /// Repeats the request soon, as the leader rejected it.
    pub fn on_rejected(&mut self, context: ControllerContext<'_>) {
        if let ServiceState::Requesting { retry_at: next_retry_at, rejections, .. } =
            &mut self.state
        {
            *next_retry_at = context.now.after(rejections.fail()).min(*next_retry_at);
        }
        self.advance(context);
    }

    fn record_begun(
        &mut self,
        context: ControllerContext<'_>,
        permit: PermitId,
        requested_at: Instant,
    ) {
        failpoint::reach(Failpoint::Begun);
        let untouched =
            self.assignment.held_permit.as_ref().is_some_and(|it| self.is_untouched(context, it));
        if self.journal.begun_permit() != Some(permit) {
            self.journal.old_front_page_status = self.old_front_page(permit);
            self.had_hook_failure_before_update = self.active.after_ready_error().is_some();
        }
        self.journal.step = JournalStep::Begun(permit);
        self.set_target(
            self.assignment.held_permit.as_ref().map(|held_permit| held_permit.release),
        );
        // The disk must have this before the first step. Otherwise a crash during the move would
        // leave a journal that says "nothing was moved", and the permit would close while the
        // service is down.
        self.write_journal_then(AfterRecording::Move { requested_at, untouched });
        if mutant::active(Mutant::StepBeforePersist) {
            self.continue_replacement(context);
        }
    }
}
