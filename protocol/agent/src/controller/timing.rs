//! Timers of a service controller: when it must wake up without any input, when a step times out,
//! and when a proposal is repeated.

use core::time::Duration;

use super::drain::CHECK_INTERVAL;
use super::readiness::start_timeout;
use super::state::{AfterRecording, ServiceState};
use super::{ControllerContext, ServiceController};
use baton_base::limits::HEALTH_REPORT_AGE_MAX;
use baton_base::time::Instant;
use baton_rollout::permit::timing::REPEAT_INTERVAL;
use baton_spec::service::ServiceSpec;

/// Time for one probe of a service, unless its definition says otherwise.
const DEFAULT_PROBE_DURATION: Duration = Duration::from_secs(3);

/// Returns how long one probe takes: its interval and its timeout.
pub(super) fn probe_time(spec: Option<&ServiceSpec>) -> Duration {
    spec.map_or(DEFAULT_PROBE_DURATION, |spec| spec.ready.interval + spec.ready.timeout)
}

impl ServiceController {
    /// Returns when [`ServiceController::advance`] has something to do without any input.
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.wake_at
    }

    /// Returns the next time at which the clock alone changes something. Times up to now were just
    /// handled.
    pub(super) fn next_wake_at(&self, context: ControllerContext<'_>) -> Option<Instant> {
        let spec = self.target_spec(context.release_manager);
        let wake_times = match &self.state {
            ServiceState::Steady => {
                let ready_since = self.installed_ready_since();
                let proof_at = ready_since.map(|since| since.after(self.min_healthy));
                [
                    self.active.restart_policy.restart_at(),
                    proof_at,
                    self.has_pending_proposal().then_some(self.repeat_at),
                ]
            }
            ServiceState::Requesting { retry_at: next_retry_at, .. } => {
                let proof_at = self
                    .proven_serving_at(context.release_manager)
                    .map(|proof_at| proof_at.max(self.repeat_at));
                [Some(*next_retry_at), self.active.restart_policy.restart_at(), proof_at]
            }
            ServiceState::Draining(drain) => {
                let update_expires_at =
                    self.traffic_update.map(|(at, _)| at.after(HEALTH_REPORT_AGE_MAX));
                [
                    Some(context.now.after(CHECK_INTERVAL)),
                    Some(self.unmonitored_wait_ends_at(drain, context)),
                    update_expires_at,
                ]
            }
            ServiceState::Probing { since, .. } => {
                let ready_since =
                    self.target.and_then(|target| self.active.process.ready_since(target));
                let proof_at = ready_since.map(|ready_since| self.proven_at(ready_since, spec));
                let next_proposal_at = ready_since.map(|_| self.repeat_at);
                let timeout_at =
                    self.timeout_at(since.after(start_timeout(spec)), probe_time(spec));
                [proof_at, next_proposal_at, Some(timeout_at)]
            }
            ServiceState::Preparing { .. } => {
                [Some(self.repeat_at), self.active.restart_policy.restart_at(), None]
            }
            ServiceState::Failed { .. } => {
                [Some(self.repeat_at), self.active.restart_policy.restart_at(), None]
            }
            ServiceState::Vacant => [Some(context.now.after(CHECK_INTERVAL)), None, None],
            ServiceState::Recording(AfterRecording::Request) => {
                [self.active.restart_policy.restart_at(), None, None]
            }
            ServiceState::Recording(_) | ServiceState::Stopping | ServiceState::Starting => {
                [None; 3]
            }
        };
        let hook_retry_times = [self.active.hook_retry_at(), self.spare.hook_retry_at()];
        let wake_times = wake_times.into_iter().chain(hook_retry_times).chain([
            self.next_withdrawal_check_at(context.now),
            self.next_spare_check_at(context.now),
            self.room.retry_at(),
            self.active.probe_state.leaves_at(),
            self.active.visits.next_visit_at(),
            self.spare.visits.next_visit_at(),
        ]);
        wake_times.flatten().filter(|wake_time| *wake_time > context.now).min()
    }

    /// Whether the deadline of the current step has passed, and there was time for one more probe
    /// since.
    pub(super) fn has_timed_out(
        &mut self,
        now: Instant,
        deadline: Instant,
        probe_duration: Duration,
    ) -> bool {
        if now >= deadline {
            self.overdue_since.get_or_insert(now);
        }
        self.overdue_since.is_some() && now >= self.timeout_at(deadline, probe_duration)
    }

    /// Returns when a step is overdue. A machine that slept through the deadline gets time for one
    /// more probe.
    pub(super) fn timeout_at(&self, deadline: Instant, probe_duration: Duration) -> Instant {
        self.overdue_since.map_or(deadline, |overdue_at| overdue_at.after(probe_duration))
    }

    /// Returns whether a proposal may be sent now. If so, the next one must wait for
    /// [`REPEAT_INTERVAL`].
    pub(super) fn try_reserve_proposal(&mut self, now: Instant) -> bool {
        let is_due = now >= self.repeat_at;
        if is_due {
            self.repeat_at = now.after(REPEAT_INTERVAL);
        }
        is_due
    }
}
