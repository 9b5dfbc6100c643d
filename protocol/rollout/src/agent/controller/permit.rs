//! Steps between the grant of a permit and the first disruptive step (rule Two steps of
//! `docs/safety.md`).
//!
//! A grant may arrive late, after a partition or from a restored disk. So the holder proposes
//! `Begin` with a nonce, and acts only if the log echoes that nonce in time. It writes the request
//! to disk before sending it, and the confirmation before acting. A "move" is any step that changes
//! the service under the permit.

use core::time::Duration;

use crate::agent::journal::JournalStep;
use crate::agent::releases::ReleaseManager;
use crate::agent::service::InstanceProcess;
use crate::cluster::command::{CloseProof, ClusterCommand};
use crate::cluster::permit::PermitPhase;
use baton_base::backoff::Backoff;
use baton_base::failpoint::{self, Failpoint};
use baton_base::id::{Incarnation, Nonce, PermitId};
use baton_base::mutant::{self, Mutant};
use baton_base::time::Instant;

use super::assignment::{HeldPermit, VariableAccess};
use super::readiness::stop_timeout;
use super::state::{AfterRecording, ServiceState};
use super::timing::REPEAT_INTERVAL;
use super::{ControllerContext, ServiceController};

/// Pauses before a request that the leader rejected is repeated. The leader may be the last to
/// apply a grant: most voters must have it on disk, and the leader's own disk may be the slowest.
pub(in crate::agent) const REJECTION_BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(20), REPEAT_INTERVAL);

/// Maximum age of a request to begin when its echo comes. A later echo starts nothing.
pub(crate) const ECHO_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a holder that has moved nothing tries to begin before it hands its permit back.
/// Otherwise holders could wait for each other forever, for example when the cap has fallen below
/// the number of open permits.
pub(in crate::agent) const BEGIN_TIMEOUT: Duration = Duration::from_secs(10);

impl ServiceController {
    /// Takes the next step under a permit, if nothing was moved in this incarnation.
    pub(super) fn advance_permit(&mut self, context: ControllerContext<'_>, held: &HeldPermit) {
        self.keep_running(context); // until it may move, however long that takes
        let untouched = self.is_untouched(context, held) || mutant::active(Mutant::MoveForgotten);
        let is_up_to_date = self.active.process.ready_since(held.release).is_some()
            && !held.restart
            && !self.runs_other_settings(&self.active);
        let is_off = matches!(self.active.process, InstanceProcess::SwitchedOff { .. });
        // A repair may take long, and another server can use the permit meanwhile.
        let nothing_to_do = is_up_to_date
            || is_off
            || !held.may_start
            || context.release_manager.is_damaged(held.release);
        // Once "never began" was proposed it must stay true, as the proposal may arrive late. The
        // log refuses it in a new incarnation, as it names the old one.
        let handed_back = self.handed_back == Some(held.id);
        if handed_back || (untouched && nothing_to_do) {
            return self.close_never_begun(context, held.id);
        }
        // While the process is unknown, an earlier incarnation may still be stopping it.
        let known = self.active.process != InstanceProcess::Unknown;
        let may_ask = known
            && context.release_manager.is_startable(held.release)
            && self.assignment.access == VariableAccess::Open
            && !self.awaits_port_of_files();
        let Some(incarnation) = context.incarnation.filter(|_| may_ask) else { return };
        let has_visited = !untouched || self.has_visited_old(context, held);
        if untouched && self.journal.step != JournalStep::Asked(held.id, incarnation) {
            // Without this record, a crash after `Begin` would leave a journal that cannot tell
            // whether anything was moved. The permit could then never be handed back.
            self.record_request(held.id, incarnation);
            if !mutant::active(Mutant::AskBeforePersist) {
                return;
            }
        }
        if has_visited {
            self.start_request(context, held, context.now);
        }
    }

    /// Whether nothing was moved under this permit, in any incarnation.
    ///
    /// If an earlier incarnation has begun, a journal without a move is not enough, because an
    /// older disk may have been restored. The journal must then record a request from that
    /// incarnation or a later one, and the installed release must run.
    fn is_untouched(&self, context: ControllerContext<'_>, held: &HeldPermit) -> bool {
        match (self.journal.step, held.phase) {
            (JournalStep::Begun(permit), _) if permit == held.id => false,
            (_, PermitPhase::Granted) => true,
            (JournalStep::Asked(permit, asked_in), PermitPhase::Begun { incarnation, .. }) => {
                let is_current = Some(asked_in) == context.incarnation;
                let runs = self.active.process.release() == self.journal.installed;
                permit == held.id && (is_current || (incarnation <= asked_in && runs))
            }
            (JournalStep::Nothing | JournalStep::Begun(_), PermitPhase::Begun { .. }) => false,
        }
    }

    fn record_request(&mut self, permit: PermitId, incarnation: Incarnation) {
        self.journal.step = JournalStep::Asked(permit, incarnation);
        self.record(AfterRecording::Request);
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
        self.follow_readiness(context);
        self.keep_running(context);
    }

    fn close_never_begun(&mut self, context: ControllerContext<'_>, permit: PermitId) {
        self.enter(ServiceState::Steady);
        let Some(incarnation) = context.incarnation else { return };
        if self.take_repeat(context.now) {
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
        held: &HeldPermit,
    ) {
        let proven =
            self.serves_from(context.release_manager).is_some_and(|proven| proven <= context.now);
        let (Some(release), PermitPhase::Begun { nonce, .. }) =
            (self.journal.installed, held.phase)
        else {
            return;
        };
        if proven && self.take_repeat(context.now) {
            let (permit, proof) = (held.id, CloseProof::Serves { release, begun: nonce });
            self.propose(ClusterCommand::Close { permit, incarnation, proof });
        }
    }

    /// Returns when the installed release is proven to serve. A stop that an earlier incarnation
    /// has requested must have had time to take effect.
    pub(super) fn serves_from(&self, release_manager: &ReleaseManager) -> Option<Instant> {
        let spec = self.journal.installed.and_then(|release| release_manager.service(release));
        let ready = self.installed_ready_since()?;
        Some(self.proven_at(ready, spec).max(ready.after(stop_timeout(spec))))
    }

    /// Starts a request to begin, with a higher nonce than any before. The log refuses lower
    /// nonces, so that a late copy of an earlier request cannot replace this one.
    fn start_request(&mut self, context: ControllerContext<'_>, held: &HeldPermit, first: Instant) {
        failpoint::reach(Failpoint::Granted);
        let newest = match held.phase {
            PermitPhase::Begun { nonce, .. } => nonce,
            PermitPhase::Granted => Nonce::default(),
        };
        let nonce = self.nonce.max(newest).next();
        self.nonce = nonce;
        self.enter(ServiceState::Requesting {
            permit: held.id,
            nonce,
            first,
            since: context.now,
            retry_at: context.now,
            rejections: REJECTION_BACKOFF,
        });
        if mutant::active(Mutant::BeginWithoutEcho) {
            return self.record_begun(context, held.id, context.now);
        }
        self.advance(context);
    }

    pub(super) fn advance_request(&mut self, context: ControllerContext<'_>) {
        let ServiceState::Requesting {
            permit,
            nonce,
            first,
            since,
            retry_at: again_at,
            rejections,
        } = self.state
        else {
            return;
        };
        self.follow_readiness(context);
        // The same update may close this permit and bring another one.
        let Some(held) = self.assignment.held.clone().filter(|held| held.id == permit) else {
            self.enter(ServiceState::Steady);
            return self.advance(context);
        };
        let Some(incarnation) = context.incarnation else { return };
        // `Begin` was committed on the health reports of its time. An old echo, or the echo of an
        // earlier request, says nothing about the current state of the other servers.
        let in_time = context.now.since(since) <= ECHO_TIMEOUT || mutant::active(Mutant::LateEcho);
        if in_time && held.phase == (PermitPhase::Begun { incarnation, nonce }) {
            return self.record_begun(context, held.id, since);
        }
        let is_off = matches!(self.active.process, InstanceProcess::SwitchedOff { .. });
        if context.now.since(first) >= BEGIN_TIMEOUT || is_off || !held.may_start {
            if self.is_untouched(context, &held) {
                return self.close_never_begun(context, held.id);
            }
            if self.installed_ready_since().is_some() && self.receives_traffic(context.now) {
                return self.close_serving(context, incarnation, &held);
            }
        }
        if !in_time {
            return self.start_request(context, &held, first);
        }
        self.keep_running(context);
        if context.now >= again_at {
            let retry_at = context.now.after(REPEAT_INTERVAL);
            self.enter(ServiceState::Requesting {
                permit,
                nonce,
                first,
                since,
                retry_at,
                rejections,
            });
            self.propose(ClusterCommand::Begin { permit, incarnation, nonce });
        }
    }

    /// Repeats the request soon, as the leader rejected it.
    pub fn on_rejected(&mut self, context: ControllerContext<'_>) {
        if let ServiceState::Requesting { retry_at: again_at, rejections, .. } = &mut self.state {
            *again_at = context.now.after(rejections.fail()).min(*again_at);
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
            self.assignment.held.as_ref().is_some_and(|it| self.is_untouched(context, it));
        if self.journal.begun_permit() != Some(permit) {
            self.journal.old_front_page = self.old_front_page(permit);
        }
        self.journal.step = JournalStep::Begun(permit);
        self.set_target(self.assignment.held.as_ref().map(|held| held.release));
        // The disk must have this before the first step. Otherwise a crash during the move would
        // leave a journal that says "nothing was moved", and the permit would close while the
        // service is down.
        self.record(AfterRecording::Move { requested_at, untouched });
        if mutant::active(Mutant::StepBeforePersist) {
            self.continue_replacement(context);
        }
    }
}
