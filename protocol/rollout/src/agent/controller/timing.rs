//! Moments at which the clock alone changes something.

use core::time::Duration;

use baton_base::limits::HEALTH_REPORT_AGE_MAX;
use baton_base::time::Instant;
use baton_spec::service::ServiceSpec;

use super::drain::CHECK_EVERY;
use super::readiness::start_deadline;
use super::state::{AfterRecording, ServiceState};
use super::{Context, ServiceController};

/// Time for one probe of a service, unless its definition says otherwise.
const PROBE_TIME: Duration = Duration::from_secs(3);

/// Pause before the same request or proof is sent again, until the log shows it.
pub(in crate::agent) const REPEAT: Duration = Duration::from_secs(1);

/// Returns how long one probe takes: its interval and its timeout.
pub(super) fn probe_time(spec: Option<&ServiceSpec>) -> Duration {
    spec.map_or(PROBE_TIME, |spec| spec.ready.interval + spec.ready.timeout)
}

impl ServiceController {
    /// Returns when [`ServiceController::advance`] has something to do without any input.
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.wake_at
    }

    /// Returns the next time at which the clock alone changes something. Earlier moments were just handled.
    pub(super) fn next_wake(&self, at: Context<'_>) -> Option<Instant> {
        let spec = self.spec(at.library);
        let moments = match &self.state {
            ServiceState::Steady => {
                let ready = self.installed_ready_since();
                let proven = ready.map(|since| since.after(self.assignment.min_healthy));
                [self.active.restart.due(), proven, self.has_business().then_some(self.repeat_at)]
            }
            ServiceState::Asking { again_at, .. } => {
                let proven = self.serves_from(at.library).map(|proven| proven.max(self.repeat_at));
                [Some(*again_at), self.active.restart.due(), proven]
            }
            ServiceState::Draining(drain) => {
                let stale = self.traffic_update.map(|(at, _)| at.after(HEALTH_REPORT_AGE_MAX));
                [Some(at.now.after(CHECK_EVERY)), Some(self.blind_wait_ends(drain, at)), stale]
            }
            ServiceState::Probing { since, .. } => {
                let ready = self.target.and_then(|target| self.active.process.ready_since(target));
                let proven = ready.map(|ready| self.proven_at(ready, spec));
                let again = ready.map(|_| self.repeat_at);
                let over = self.over_at(since.after(start_deadline(spec)), probe_time(spec));
                [proven, again, Some(over)]
            }
            ServiceState::Preparing { .. } => {
                [Some(self.repeat_at), self.active.restart.due(), None]
            }
            ServiceState::Failed { .. } => [Some(self.repeat_at), self.active.restart.due(), None],
            ServiceState::Vacant => [Some(at.now.after(CHECK_EVERY)), None, None],
            ServiceState::Recording(AfterRecording::Ask) => [self.active.restart.due(), None, None],
            ServiceState::Recording(_) | ServiceState::Stopping | ServiceState::Starting => {
                [None; 3]
            }
        };
        let hooks = [self.active.hook_due(), self.spare.hook_due()];
        let moments = moments.into_iter().chain(hooks).chain([
            self.withdrawal_due(at.now),
            self.spare_due(at.now),
            self.active.ailment.due(),
            self.active.visitor.due(),
            self.spare.visitor.due(),
        ]);
        moments.flatten().filter(|moment| *moment > at.now).min()
    }

    /// Whether the deadline of the current step has passed, and one more probe had its time since.
    pub(super) fn is_over(&mut self, now: Instant, deadline: Instant, look: Duration) -> bool {
        if now >= deadline {
            self.overdue.get_or_insert(now);
        }
        self.overdue.is_some() && now >= self.over_at(deadline, look)
    }

    /// Returns when a step is overdue. A machine that slept through the deadline gets time for one more probe.
    pub(super) fn over_at(&self, deadline: Instant, look: Duration) -> Instant {
        self.overdue.map_or(deadline, |seen| seen.after(look))
    }

    pub(super) fn repeat_due(&mut self, now: Instant) -> bool {
        let due = now >= self.repeat_at;
        if due {
            self.repeat_at = now.after(REPEAT);
        }
        due
    }
}
