//! End of a move: the service is ready for long enough, or the holder reports why not.

use core::time::Duration;

use crate::agent::balancer::Traffic;
use crate::fleet::command::{CloseProof, Command};
use crate::fleet::permit::PermitPhase;
use baton_base::failpoint::{self, Failpoint};
use baton_base::id::ReleaseId;
use baton_base::mutant::{self, Mutant};
use baton_base::time::Instant;
use baton_spec::service::ServiceSpec;

use super::drain::return_delay;
use super::output::{Balance, ServiceAction, TrafficHook};
use super::state::ServiceState;
use super::timing::{REPEAT, probe_time};
use super::{Context, ServiceController};

pub(super) fn start_deadline(spec: Option<&ServiceSpec>) -> Duration {
    spec.map_or(Duration::from_secs(60), |spec| spec.ready.deadline)
}

pub(super) fn stop_timeout(spec: Option<&ServiceSpec>) -> Duration {
    spec.map_or(Duration::ZERO, |spec| spec.run.stop_timeout)
}

impl ServiceController {
    pub(super) fn probing(&mut self, at: Context<'_>, since: Instant) {
        let Some(target) = self.target else { return };
        if self.active.process.release() != Some(target) {
            return self.give_up(at, self.active.process.complaint());
        }
        if mutant::active(Mutant::CloseUnproven) && self.repeat_due(at.now) {
            return self.prove(at, target);
        }
        if let Some(obstacle) = self.spare_obstacle(at).or_else(|| self.active.visitor.failure()) {
            return self.give_up(at, obstacle);
        }
        let spec = self.spec(at.library);
        let (deadline, look) = (since.after(start_deadline(spec)), probe_time(spec));
        let ready = self.active.process.ready_since(target);
        if ready.is_some() {
            // Tell the balancers before judging their traffic: their earlier state proves nothing.
            self.tell_balancer(at.now, at.round, Balance::Up);
        }
        self.follow_relapse(at);
        // Only now, so that a worker never keeps a ready service out of use.
        if let Some(failure) = ready.and(self.active.workers.failure()) {
            return self.give_up(at, failure);
        }
        let proven = ready.is_some_and(|ready| at.now >= self.proven_at(ready, spec))
            && !self.awaits_visit(&self.active)
            && self.is_sent_to(at.now)
            && self.active.workers.is_proven()
            && self.is_spare_settled(at.now);
        self.enter(ServiceState::Probing { since, proven });
        match ready {
            Some(_) => {
                self.overdue = None;
                failpoint::reach(Failpoint::Ready);
                if proven && self.repeat_due(at.now) {
                    failpoint::reach(Failpoint::Proven);
                    self.prove(at, target);
                }
            }
            None if self.is_over(at.now, deadline, look) => {
                self.give_up(at, self.active.why_late())
            }
            None => {}
        }
    }

    /// Withdraws readiness if no probe has run for the time of two. One may be late on a busy machine.
    pub(super) fn suspect(&mut self, at: Context<'_>) {
        for instance in [&mut self.active, &mut self.spare] {
            let patience = probe_time(instance.spec(at.library)) * 2;
            instance.process.suspect(at.now, patience);
        }
    }

    /// Returns when a service that is ready since `ready` is proven. If no node reads the balancer, `return_delay`
    /// must have passed since it was told to send: a service whose drain was called off has been ready all along.
    pub(super) fn proven_at(&self, ready: Instant, spec: Option<&ServiceSpec>) -> Instant {
        let healthy = ready.max(self.active.visitor.passed_at()).after(self.assignment.min_healthy);
        let is_unread = self
            .traffic_update
            .is_some_and(|(_, it)| it.to(self.active.slot) == Traffic::Unread(()));
        if self.assignment.watched && !is_unread {
            return healthy;
        }
        healthy.max(ready.max(self.active.told_at).after(return_delay(spec)))
    }

    /// Whether all balancers that are read send to the service again, and its hook has put it into use.
    pub(super) fn is_sent_to(&self, now: Instant) -> bool {
        let is_seen = !self.assignment.watched
            || matches!(self.traffic(&self.active, now), Traffic::Everywhere | Traffic::Unread(()))
            || mutant::active(Mutant::UnseenByBalancer);
        is_seen && !self.awaits_hook(&self.active, TrafficHook::AfterReady)
    }

    /// Whether only the balancers keep the service from being proven under its permit.
    pub(super) fn waits_for_balancer(&self, now: Instant) -> bool {
        let ready = self.target.and_then(|target| self.active.process.ready_since(target));
        let proven = ready.is_some_and(|ready| now >= ready.after(self.assignment.min_healthy));
        proven && !self.is_sent_to(now)
    }

    fn prove(&mut self, at: Context<'_>, release: ReleaseId) {
        let Some(held) = self.moving_under() else { return };
        let Some(incarnation) = at.incarnation else { return };
        let proof = match held.phase {
            // The drain failed, and the old process serves again.
            PermitPhase::Begun { nonce: begun, .. } if self.is_to_start_anew() => {
                CloseProof::Serves { release, begun }
            }
            _ => {
                CloseProof::Ready { release, rollout: held.rollout, settings: self.active.revision }
            }
        };
        let permit = held.id;
        self.propose(Command::Close { permit, incarnation, proof });
    }

    pub(super) fn give_up(&mut self, at: Context<'_>, reason: String) {
        self.service(ServiceAction::WatchConnections(false));
        self.repeat_at = at.now;
        self.failed(at, reason, false);
    }

    pub(super) fn failed(&mut self, at: Context<'_>, reason: String, told: bool) {
        let Some(held) = self.moving_under().cloned() else { return };
        self.enter(ServiceState::Failed { reason: reason.clone(), told: told || held.failed });
        self.follow_relapse(at);
        if held.failed
            && self.active.process.ready_since(held.release).is_some()
            && self.spare_obstacle(at).is_none()
            && self.active.workers.failure().is_none()
            && self.active.visitor.failure().is_none()
        {
            // The proof is late but valid. After an aborted rollout, nothing else could close this permit.
            self.overdue = None;
            self.enter(ServiceState::Probing { since: at.now, proven: false });
        } else if held.failed
            && self.is_spare_proven(at.now, held.release)
            && self.can_shift(at)
            && !held.restart
        {
            self.move_on(at); // a late proof in the other slot
        } else if held.failed {
            if !held.may_start {
                // The rollout is paused or over, so nothing else would restart a dead service.
                self.keep_running(at);
            }
            self.repeat_at = at.now.after(REPEAT);
        } else if told {
            self.repeat_at = at.now;
            self.move_on(at); // an operator has resumed the rollout
        } else if let Some(incarnation) = at.incarnation.filter(|_| self.repeat_due(at.now)) {
            let (permit, release, settings) = (held.id, held.release, self.target_settings);
            // After the boot, the holder goes on under the same permit.
            if !self.is_shutting_down {
                self.propose(Command::Fail { permit, incarnation, release, settings, reason });
            }
        }
    }
}
