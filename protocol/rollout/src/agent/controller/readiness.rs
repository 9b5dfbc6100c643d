//! Last phase of an update: the holder waits until the new release is proven, or reports why it
//! failed.
//!
//! A release is proven once it has been ready for `min_healthy`, has passed its visit, gets traffic
//! from all balancers, and its workers run. The holder then asks the log to close the permit.

use core::time::Duration;

use crate::agent::balancer::InstanceTraffic;
use crate::cluster::command::{CloseProof, ClusterCommand};
use crate::cluster::permit::PermitPhase;
use baton_base::failpoint::{self, Failpoint};
use baton_base::id::ReleaseId;
use baton_base::mutant::{self, Mutant};
use baton_base::time::Instant;
use baton_spec::service::ServiceSpec;

use super::drain::return_delay;
use super::output::{BalancerInstruction, ServiceAction, TrafficHook};
use super::state::ServiceState;
use super::timing::{REPEAT_INTERVAL, probe_time};
use super::{ControllerContext, ServiceController};

pub(super) fn start_timeout(spec: Option<&ServiceSpec>) -> Duration {
    spec.map_or(Duration::from_secs(60), |spec| spec.ready.deadline)
}

pub(super) fn stop_timeout(spec: Option<&ServiceSpec>) -> Duration {
    spec.map_or(Duration::ZERO, |spec| spec.run.stop_timeout)
}

impl ServiceController {
    pub(super) fn advance_probing(&mut self, context: ControllerContext<'_>, since: Instant) {
        let Some(target) = self.target else { return };
        if self.active.process.release() != Some(target) {
            return self.give_up(context, self.active.process.unready_reason());
        }
        if mutant::active(Mutant::CloseUnproven) && self.take_repeat(context.now) {
            return self.propose_close(context, target);
        }
        if let Some(blocker) =
            self.spare_drain_failure(context).or_else(|| self.active.visits.failure())
        {
            return self.give_up(context, blocker);
        }
        let spec = self.target_spec(context.release_manager);
        let (deadline, probe_duration) = (since.after(start_timeout(spec)), probe_time(spec));
        let ready = self.active.process.ready_since(target);
        if ready.is_some() {
            // Instruct the balancers before checking their traffic: their earlier state proves
            // nothing.
            self.instruct_balancer(context.now, context.round, BalancerInstruction::Up);
        }
        self.follow_relapse(context);
        // Checked only after instructing the balancers, so that a worker never keeps a ready
        // service out of use.
        if let Some(failure) = ready.and(self.active.workers.failure()) {
            return self.give_up(context, failure);
        }
        let proven = ready.is_some_and(|ready| context.now >= self.proven_at(ready, spec))
            && !self.awaits_visit(&self.active)
            && self.receives_traffic(context.now)
            && self.active.workers.is_proven()
            && self.is_spare_settled(context.now);
        self.enter(ServiceState::Probing { since, proven });
        match ready {
            Some(_) => {
                self.overdue = None;
                failpoint::reach(Failpoint::Ready);
                if proven && self.take_repeat(context.now) {
                    failpoint::reach(Failpoint::Proven);
                    self.propose_close(context, target);
                }
            }
            None if self.has_timed_out(context.now, deadline, probe_duration) => {
                self.give_up(context, self.active.timeout_reason())
            }
            None => {}
        }
    }

    /// Clears the readiness if no probe has run for two probe periods. A single probe may be late
    /// on a busy machine.
    pub(super) fn expire_readiness(&mut self, context: ControllerContext<'_>) {
        for instance in [&mut self.active, &mut self.spare] {
            let max_age = probe_time(instance.spec(context.release_manager)) * 2;
            instance.process.expire_readiness(context.now, max_age);
        }
    }

    /// Returns when a service that is ready since `ready` is proven. If no node reads the balancer,
    /// `return_delay` must have passed since it was told to send: a service whose drain was called
    /// off has been ready all along.
    pub(super) fn proven_at(&self, ready: Instant, spec: Option<&ServiceSpec>) -> Instant {
        let healthy = ready.max(self.active.visits.passed_at()).after(self.assignment.min_healthy);
        let is_unread = self.traffic_update.is_some_and(|(_, update)| {
            update.for_slot(self.active.slot) == InstanceTraffic::Unread(())
        });
        if self.assignment.watched && !is_unread {
            return healthy;
        }
        healthy.max(ready.max(self.active.instructed_at).after(return_delay(spec)))
    }

    /// Whether all balancers that are read send to the service again, and its hook has put it into
    /// use.
    pub(super) fn receives_traffic(&self, now: Instant) -> bool {
        let is_seen = !self.assignment.watched
            || matches!(
                self.traffic(&self.active, now),
                InstanceTraffic::Everywhere | InstanceTraffic::Unread(())
            )
            || mutant::active(Mutant::UnseenByBalancer);
        is_seen && !self.awaits_hook(&self.active, TrafficHook::AfterReady)
    }

    /// Whether only the balancers keep the service from being proven under its permit.
    pub(super) fn waits_for_balancer(&self, now: Instant) -> bool {
        let ready = self.target.and_then(|target| self.active.process.ready_since(target));
        let proven = ready.is_some_and(|ready| now >= ready.after(self.assignment.min_healthy));
        proven && !self.receives_traffic(now)
    }

    fn propose_close(&mut self, context: ControllerContext<'_>, release: ReleaseId) {
        let Some(held) = self.moving_under() else { return };
        let Some(incarnation) = context.incarnation else { return };
        let proof = match held.phase {
            // The drain failed, and the old process serves again.
            PermitPhase::Begun { nonce: begun, .. } if self.needs_restart() => {
                CloseProof::Serves { release, begun }
            }
            _ => {
                CloseProof::Ready { release, rollout: held.rollout, settings: self.active.revision }
            }
        };
        let permit = held.id;
        self.propose(ClusterCommand::Close { permit, incarnation, proof });
    }

    pub(super) fn give_up(&mut self, context: ControllerContext<'_>, reason: String) {
        self.act_on_active(ServiceAction::WatchConnections(false));
        self.repeat_at = context.now;
        self.advance_failed(context, reason, false);
    }

    pub(super) fn advance_failed(
        &mut self,
        context: ControllerContext<'_>,
        reason: String,
        is_logged: bool,
    ) {
        let Some(held) = self.moving_under().cloned() else { return };
        self.enter(ServiceState::Failed {
            reason: reason.clone(),
            is_logged: is_logged || held.failed,
        });
        self.follow_relapse(context);
        if held.failed
            && self.active.process.ready_since(held.release).is_some()
            && self.spare_drain_failure(context).is_none()
            && self.active.workers.failure().is_none()
            && self.active.visits.failure().is_none()
        {
            // The proof is late but valid. After an aborted rollout, nothing else could close this
            // permit.
            self.overdue = None;
            self.enter(ServiceState::Probing { since: context.now, proven: false });
        } else if held.failed
            && self.is_spare_proven(context.now, held.release)
            && self.can_shift(context)
            && !held.restart
        {
            self.continue_replacement(context); // a late proof in the other slot
        } else if held.failed {
            if !held.may_start {
                // The rollout is paused or over, so nothing else would restart a dead service.
                self.keep_running(context);
            }
            self.repeat_at = context.now.after(REPEAT_INTERVAL);
        } else if is_logged {
            self.repeat_at = context.now;
            self.continue_replacement(context); // an operator has resumed the rollout
        } else if let Some(incarnation) =
            context.incarnation.filter(|_| self.take_repeat(context.now))
        {
            let (permit, release, settings) = (held.id, held.release, self.target_settings);
            // During a shutdown, no failure is reported: after the boot, the holder continues under
            // the same permit.
            if !self.is_shutting_down {
                self.propose(ClusterCommand::Fail {
                    permit,
                    incarnation,
                    release,
                    settings,
                    reason,
                });
            }
        }
    }
}
