//! Timers of a service controller: when it must wake up without any input, when a step times out,
//! and when a proposal is repeated.

use core::time::Duration;

use baton_base::limits::HEALTH_REPORT_AGE_MAX;
use baton_base::time::Instant;
use baton_spec::service::ServiceSpec;

use super::drain::CHECK_INTERVAL;
use super::readiness::start_timeout;
use super::state::{AfterRecording, ServiceState};
use super::{ControllerContext, ServiceController};

/// Time for one probe of a service, unless its definition says otherwise.
const DEFAULT_PROBE_DURATION: Duration = Duration::from_secs(3);

/// Interval at which a proposal is sent again, until the log shows it.
pub(in crate::agent) const REPEAT_INTERVAL: Duration = Duration::from_secs(1);

/// Returns how long one probe takes: its interval and its timeout.
pub(super) fn probe_time(spec: Option<&ServiceSpec>) -> Duration {
    spec.map_or(DEFAULT_PROBE_DURATION, |spec| spec.ready.interval + spec.ready.timeout)
}

impl ServiceController {
    /// Returns when [`ServiceController::advance`] has something to do without any input.
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.wake_at
    }

    /// Returns the next time at which the clock alone changes something. Earlier moments were just
    /// handled.
    pub(super) fn next_wake(&self, context: ControllerContext<'_>) -> Option<Instant> {
        let spec = self.target_spec(context.release_manager);
        let moments = match &self.state {
            ServiceState::Steady => {
                let ready = self.installed_ready_since();
                let proven = ready.map(|since| since.after(self.assignment.min_healthy));
                [
                    self.active.restart.restart_at(),
                    proven,
                    self.has_pending_proposal().then_some(self.repeat_at),
                ]
            }
            ServiceState::Requesting { retry_at: again_at, .. } => {
                let proven = self
                    .serves_from(context.release_manager)
                    .map(|proven| proven.max(self.repeat_at));
                [Some(*again_at), self.active.restart.restart_at(), proven]
            }
            ServiceState::Draining(drain) => {
                let stale = self.traffic_update.map(|(at, _)| at.after(HEALTH_REPORT_AGE_MAX));
                [
                    Some(context.now.after(CHECK_INTERVAL)),
                    Some(self.blind_wait_ends(drain, context)),
                    stale,
                ]
            }
            ServiceState::Probing { since, .. } => {
                let ready = self.target.and_then(|target| self.active.process.ready_since(target));
                let proven = ready.map(|ready| self.proven_at(ready, spec));
                let again = ready.map(|_| self.repeat_at);
                let timeout_at =
                    self.timeout_at(since.after(start_timeout(spec)), probe_time(spec));
                [proven, again, Some(timeout_at)]
            }
            ServiceState::Preparing { .. } => {
                [Some(self.repeat_at), self.active.restart.restart_at(), None]
            }
            ServiceState::Failed { .. } => {
                [Some(self.repeat_at), self.active.restart.restart_at(), None]
            }
            ServiceState::Vacant => [Some(context.now.after(CHECK_INTERVAL)), None, None],
            ServiceState::Recording(AfterRecording::Request) => {
                [self.active.restart.restart_at(), None, None]
            }
            ServiceState::Recording(_) | ServiceState::Stopping | ServiceState::Starting => {
                [None; 3]
            }
        };
        let hooks = [self.active.hook_due(), self.spare.hook_due()];
        let moments = moments.into_iter().chain(hooks).chain([
            self.withdrawal_due(context.now),
            self.spare_due(context.now),
            self.active.probe_state.due(),
            self.active.visits.due(),
            self.spare.visits.due(),
        ]);
        moments.flatten().filter(|moment| *moment > context.now).min()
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
            self.overdue.get_or_insert(now);
        }
        self.overdue.is_some() && now >= self.timeout_at(deadline, probe_duration)
    }

    /// Returns when a step is overdue. A machine that slept through the deadline gets time for one
    /// more probe.
    pub(super) fn timeout_at(&self, deadline: Instant, probe_duration: Duration) -> Instant {
        self.overdue.map_or(deadline, |seen| seen.after(probe_duration))
    }

    /// Returns whether a proposal may be sent now. If so, the next one must wait for
    /// [`REPEAT_INTERVAL`].
    pub(super) fn take_repeat(&mut self, now: Instant) -> bool {
        let due = now >= self.repeat_at;
        if due {
            self.repeat_at = now.after(REPEAT_INTERVAL);
        }
        due
    }
}
