//! Last phase of an update: the node waits until the new release is proven, or reports why it
//! failed.
//!
//! A release is proven once it has been ready for `min_healthy`, has passed its visit (baton's own
//! test requests), gets traffic from all balancers, and its workers run. The node then asks the log
//! to close its permit, the leader's permission for the update.

use core::time::Duration;

use super::drain::return_delay;
use super::output::{BalancerInstruction, ServiceAction, TrafficHook};
use super::state::ServiceState;
use super::timing::probe_time;
use super::{Assignment, ControllerContext, ServiceController};
use crate::releases::ReleaseManager;
use baton_base::failpoint::{self, Failpoint};
use baton_base::id::ReleaseId;
use baton_base::mutant::{self, Mutant};
use baton_base::time::Instant;
use baton_rollout::log::command::{CloseProof, ClusterCommand};
use baton_rollout::permit::state::PermitPhase;
use baton_rollout::permit::timing::REPEAT_INTERVAL;
use baton_spec::service::{ReadinessProbe, ServiceSpec};
use baton_traffic::balancer::reading::InstanceTraffic;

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
        if mutant::active(Mutant::CloseUnproven) && self.try_reserve_proposal(context.now) {
            return self.propose_close(context, target);
        }
        if let Some(failure) =
            self.spare_drain_failure(context).or_else(|| self.active.visits.failure())
        {
            return self.give_up(context, failure);
        }
        let spec = self.target_spec(context.release_manager);
        // Such a probe asks only the consumer, which had passed it when the activation ended.
        if self.assignment.has_activation
            && spec.is_some_and(|spec| spec.ready.probe == ReadinessProbe::Nothing(()))
            && self.active.process.is_failing()
        {
            return self.give_up(context, self.active.process.unready_reason());
        }
        let (deadline, probe_duration) = (since.after(start_timeout(spec)), probe_time(spec));
        let ready_since = self.active.process.ready_since(target);
        if ready_since.is_some() {
            // Instruct the balancers before checking their traffic: their earlier state proves
            // nothing.
            self.instruct_balancer(context.now, context.round, BalancerInstruction::Up);
        }
        self.handle_relapse(context);
        // Checked only after instructing the balancers, so that a worker never keeps a ready
        // service out of use.
        if let Some(failure) = ready_since.and(self.active.workers.failure()) {
            return self.give_up(context, failure);
        }
        if let Some(failure) =
            self.hook_failure(context.release_manager).filter(|_| context.now >= deadline)
        {
            return self.give_up(context, failure);
        }
        let proven = ready_since
            .is_some_and(|ready_since| context.now >= self.proven_at(ready_since, spec))
            && !self.awaits_visit(&self.active)
            && self.receives_traffic(context.now)
            && self.active.workers.is_proven()
            && self.is_spare_settled(context.now);
        self.enter(ServiceState::Probing { since, is_proven: proven });
        match ready_since {
            Some(_) => {
                self.overdue_since = None;
                failpoint::reach(Failpoint::Ready);
                if proven && self.try_reserve_proposal(context.now) {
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

    /// Sets how long the active instance must be ready. Files get no such time by default, unless
    /// something could show a failure meanwhile.
    pub(super) fn update_min_healthy(&mut self, release_manager: &ReleaseManager) {
        let Assignment { may_skip_min_healthy, is_watched, has_hooks, site, .. } = &self.assignment;
        let is_unobserved = |spec: &ServiceSpec| {
            spec.is_files_only
                && spec.ready.probe == ReadinessProbe::Nothing(())
                && spec.workers.is_empty()
        };
        let skips = *may_skip_min_healthy
            && !(*is_watched || *has_hooks || site.is_some())
            && self.active.spec(release_manager).is_some_and(is_unobserved);
        self.min_healthy = if skips { Duration::ZERO } else { self.assignment.min_healthy };
    }

    /// Clears the readiness if no probe has run for two probe periods. A single probe may be late
    /// on a busy machine.
    pub(super) fn expire_readiness(&mut self, context: ControllerContext<'_>) {
        for instance in [&mut self.active, &mut self.spare] {
            let max_age = probe_time(instance.spec(context.release_manager)) * 2;
            instance.process.expire_readiness(context.now, max_age);
        }
    }

    /// Returns when a service that has been ready from `ready_since` on is proven. If no node reads
    /// the balancer, `return_delay` must also have passed since it was told to send, because a
    /// service whose drain was canceled has been ready all along.
    pub(super) fn proven_at(&self, ready_since: Instant, spec: Option<&ServiceSpec>) -> Instant {
        let healthy_at = ready_since.max(self.active.visits.passed_at()).after(self.min_healthy);
        let are_balancers_unreadable = self.traffic_update.is_some_and(|(_, update)| {
            update.for_slot(self.active.slot) == InstanceTraffic::Unread(())
        });
        if self.assignment.is_watched && !are_balancers_unreadable {
            return healthy_at;
        }
        healthy_at.max(ready_since.max(self.active.instructed_at).after(return_delay(spec)))
    }

    /// Whether all balancers that are read send to the service again, and its hook has put it into
    /// use.
    pub(super) fn receives_traffic(&self, now: Instant) -> bool {
        let balancers_send = !self.assignment.is_watched
            || matches!(
                self.traffic(&self.active, now),
                InstanceTraffic::Everywhere | InstanceTraffic::Unread(())
            )
            || mutant::active(Mutant::UnseenByBalancer);
        balancers_send && !self.awaits_hook(&self.active, TrafficHook::AfterReady)
    }

    /// Whether only the balancers keep the service from being proven under its permit.
    pub(super) fn waits_for_balancer(&self, now: Instant) -> bool {
        let ready_since = self.target.and_then(|target| self.active.process.ready_since(target));
        let is_healthy =
            ready_since.is_some_and(|ready_since| now >= ready_since.after(self.min_healthy));
        is_healthy && !self.receives_traffic(now)
    }

    fn propose_close(&mut self, context: ControllerContext<'_>, release: ReleaseId) {
        let Some(held_permit) = self.begun_permit() else { return };
        let Some(incarnation) = context.incarnation else { return };
        let proof = match held_permit.phase {
            // The drain failed, and the old process serves again.
            PermitPhase::Begun { nonce: begun, .. } if self.needs_restart() => {
                CloseProof::Serves { release, begin_nonce: begun }
            }
            _ => CloseProof::Ready {
                release,
                rollout: held_permit.rollout,
                settings: self.active.revision,
            },
        };
        let permit = held_permit.id;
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
        let Some(held_permit) = self.begun_permit().cloned() else { return };
        self.enter(ServiceState::Failed {
            reason: reason.clone(),
            is_logged: is_logged || held_permit.has_failed,
        });
        self.handle_relapse(context);
        if held_permit.has_failed
            && self.active.process.ready_since(held_permit.release).is_some()
            && self.spare_drain_failure(context).is_none()
            && self.active.workers.failure().is_none()
            && self.active.visits.failure().is_none()
            && self.hook_failure(context.release_manager).is_none()
        {
            // The proof is late but valid. After an aborted rollout, nothing else could close this
            // permit.
            self.overdue_since = None;
            self.enter(ServiceState::Probing { since: context.now, is_proven: false });
        } else if held_permit.has_failed
            && self.is_spare_proven(context.now, held_permit.release)
            && self.can_shift(context)
            && !held_permit.forces_restart
        {
            self.continue_replacement(context); // a late proof in the other slot
        } else if held_permit.has_failed {
            if !held_permit.may_start {
                // The rollout is paused or over, so nothing else would restart a dead service.
                self.keep_running(context);
            }
            self.repeat_at = context.now.after(REPEAT_INTERVAL);
        } else if is_logged {
            self.repeat_at = context.now;
            self.continue_replacement(context); // an operator has resumed the rollout
        } else if let Some(incarnation) =
            context.incarnation.filter(|_| self.try_reserve_proposal(context.now))
        {
            let (permit, release, settings) =
                (held_permit.id, held_permit.release, self.target_settings);
            // During a shutdown, no failure is reported: after the boot, the node continues under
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
