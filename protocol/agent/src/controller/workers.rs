//! Health of a service's workers: background processes of its release that get no requests.
//!
//! A server's update completes only after the workers are proven, that is, have run for
//! `min_healthy`. A later failure is reported, but takes no server out of use: a broken queue would
//! otherwise take down all web servers at once.

use core::time::Duration;

use super::ServiceController;
use crate::service::WorkerState;
use baton_base::limits::REASON_BYTES_MAX;
use baton_base::text;
use baton_base::time::Instant;
use baton_rollout::group::state::MemberState;
use baton_rollout::health::report::ServiceCondition;

/// Health of the workers since their service has started.
#[derive(Debug, Default)]
pub(super) enum WorkerHealth {
    /// They have run for long enough, or there are none.
    #[default]
    Proven,
    Unproven {
        running_since: Option<Instant>,
        /// Last failure. It is kept while the workers run, because a worker in a crash loop also
        /// runs now and then.
        failure: Option<String>,
    },
}

impl WorkerHealth {
    pub(super) fn observe(&mut self, now: Instant, state: &WorkerState, min_healthy: Duration) {
        match (state, &mut *self) {
            // Some workers exit after a number of jobs, to free their memory.
            (WorkerState::Ended { is_success: true, .. }, Self::Proven) => {}
            (WorkerState::Failed(reason) | WorkerState::Ended { reason, .. }, _) => {
                *self = Self::Unproven {
                    running_since: None,
                    failure: Some(text::shorten(reason, REASON_BYTES_MAX)),
                };
            }
            (WorkerState::Replacing, _) => {
                *self = Self::Unproven { running_since: None, failure: self.failure() }
            }
            (WorkerState::Running, Self::Unproven { running_since, .. }) => {
                if now.since(*running_since.get_or_insert(now)) >= min_healthy {
                    *self = Self::Proven;
                }
            }
            (WorkerState::Running, Self::Proven) => {}
        }
    }

    /// Forgets a failure of workers that have been replaced since.
    pub(super) fn forget_failure(&mut self) {
        if let Self::Unproven { failure, .. } = self {
            *failure = None;
        }
    }

    pub(super) fn is_proven(&self) -> bool {
        matches!(self, Self::Proven)
    }

    pub(super) fn failure(&self) -> Option<String> {
        match self {
            Self::Proven => None,
            Self::Unproven { failure, .. } => failure.clone(),
        }
    }
}

/// Time within which a second failure shows that the workers keep failing.
const REPEATED_FAILURE_WINDOW: Duration = Duration::from_secs(300);

/// Like `REPEATED_FAILURE_WINDOW`, for workers that exit with code 0.
const REPEATED_EXIT_WINDOW: Duration = Duration::from_secs(10);

/// Detects workers that keep failing, but run for a while in between.
#[derive(Debug, Default)]
pub(super) struct RecurringWorkerFailures {
    /// Last time at which they were seen to have failed.
    failed_at: Option<Instant>,
    has_run_since: bool,
    /// Whether the last failure was a crash, and no stop by an admin or regular exit.
    pub(super) has_crashed: bool,
    /// Reason of the recurring failure, and the time at which it expires unless another failure
    /// follows.
    recurring_failure: Option<(String, Instant)>,
}

impl RecurringWorkerFailures {
    pub(super) fn observe(&mut self, now: Instant, state: &WorkerState) {
        self.recurring_failure.take_if(|(_, until)| now >= *until);
        match state {
            WorkerState::Failed(reason) | WorkerState::Ended { reason, .. } => {
                let window = match state {
                    WorkerState::Ended { is_success: true, .. } => REPEATED_EXIT_WINDOW,
                    _ => REPEATED_FAILURE_WINDOW,
                };
                self.has_crashed = matches!(state, WorkerState::Ended { is_success: false, .. });
                let failure_interval =
                    self.failed_at.replace(now).map(|last_failure_at| now.since(last_failure_at));
                if core::mem::take(&mut self.has_run_since)
                    && let Some(failure_interval) =
                        failure_interval.filter(|failure_interval| *failure_interval <= window)
                {
                    let reason = format!("again and again, {reason}");
                    self.recurring_failure = Some((
                        text::shorten(&reason, REASON_BYTES_MAX),
                        now.after(failure_interval * 2),
                    ));
                }
            }
            WorkerState::Running => self.has_run_since = true,
            WorkerState::Replacing => {}
        }
    }

    pub(super) fn failure(&self) -> Option<String> {
        self.recurring_failure.as_ref().map(|(reason, _)| reason.clone())
    }
}

impl ServiceController {
    /// Returns the status of a new member whose workers are not proven. An installation has no
    /// permit that could fail.
    pub(super) fn worker_condition(&self) -> Option<ServiceCondition> {
        let workers = &self.active.workers;
        let awaits_workers =
            self.assignment.member_state == MemberState::New && !workers.is_proven();
        awaits_workers.then(|| {
            workers
                .failure()
                .map_or(ServiceCondition::Settling, |reason| ServiceCondition::Dead { reason })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_crash_loop_is_a_failure_until_the_worker_has_outlived_it() {
        let crash = WorkerState::Ended { reason: "exit code 1".to_owned(), is_success: false };
        let mut failures = RecurringWorkerFailures::default();
        let mut observe = |seconds, state| {
            failures.observe(Instant::ZERO.after(Duration::from_secs(seconds)), state);
            failures.failure()
        };
        assert_eq!([observe(0, &crash), observe(1, &WorkerState::Running)], [None, None]);
        assert_eq!(observe(35, &crash).unwrap(), "again and again, exit code 1");
        assert!(observe(104, &WorkerState::Running).is_some());
        assert_eq!(observe(105, &WorkerState::Running), None);
    }
}
