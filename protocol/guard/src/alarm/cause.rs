//! Finds the cause of an alarm, from which its fix follows.
//!
//! A change is the cause only if it has never done well where it fails now, and what it has
//! replaced has. That a deployment came first is not enough: a database can fail at any time.

use serde::{Deserialize, Serialize};

use super::BLAME_WINDOW_SECS;
use crate::Deployment;
use crate::record::{ErrorRecord, GuardResult};
use crate::request_counts::RequestCount;
use crate::requests::history::{HISTORY_SECONDS, RequestHistory, Second};
use crate::requests::sequential_test::is_material_difference;
use crate::routes::history::RoutePast;
use crate::routes::judgment::BrokenRoute;
use crate::verdict::Evidence;
use baton_base::id::{NodeId, ReleaseId};

/// Successes on a route after which its later failures are not the release's.
const PROVING_SUCCESSES_MIN: u32 = 5;

/// Seconds after a rollback, and successes in them, that clear the tasks which it has not undone.
const PROVING_SECONDS: u64 = 20;
const PROVING_REQUESTS_MIN: u64 = 20;

/// Highest share of failed requests with which a release has served well.
const FAILURE_RATE_MAX: f64 = 0.1;

/// Seconds in which the two releases of a running rollout are compared.
const RECENT_SECONDS: u64 = 30;

/// What the evidence says about the cause of an alarm. The advice follows from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AlarmCause {
    /// The other servers do well with the same release.
    OneServer(NodeId),
    /// No other release is known to do better.
    AllReleases,
    /// The last change of the release or the settings. What it has replaced did well.
    Deployment,
    /// A task has run that the release does not expect. Holds the release that has done well since.
    Task(Option<ReleaseId>),
}

/// The last rollout that has replaced the release or the settings, or has tried to.
#[derive(Clone, Copy, Debug)]
pub struct Suspect<'a> {
    pub now: Second,
    pub history: Option<&'a RequestHistory>,
    pub candidate: Deployment,
    pub baseline: Deployment,
    pub state: SuspectState,
    /// What it has left in service, and how many seconds ago.
    pub result: Option<(Deployment, u64)>,
    /// Seconds from its end to the beginning of the alarm.
    pub alarm_delay: u64,
    pub record: Option<ErrorRecord>,
    /// Whether a task has broken the baseline.
    pub is_baseline_broken: bool,
    pub has_baseline_crashed: bool,
}

#[derive(Clone, Copy, Debug)]
pub enum SuspectState {
    Running,
    Done { is_rollback: bool, goes_past_task: bool, is_later_than_alarm: bool },
    RolledBack { has_begun_task: bool },
}

impl Suspect<'_> {
    pub fn cause(self, evidence: &Evidence) -> AlarmCause {
        let is_recent = self.alarm_delay < BLAME_WINDOW_SECS;
        let has_better_baseline = self.has_baseline_served_well(evidence);
        match self.state {
            _ if !is_recent && self.failing_route(evidence).is_none() => AlarmCause::AllReleases,
            SuspectState::Done { is_rollback, is_later_than_alarm, .. }
                if is_later_than_alarm || self.has_candidate_served_well(evidence, is_rollback) =>
            {
                AlarmCause::AllReleases
            }
            SuspectState::Done { goes_past_task: true, .. } => {
                AlarmCause::Task(has_better_baseline.then_some(self.baseline.release))
            }
            SuspectState::Done { .. } if has_better_baseline => AlarmCause::Deployment,
            SuspectState::Done { .. } => AlarmCause::AllReleases,
            _ if self.is_baseline_broken => AlarmCause::Task(None),
            SuspectState::RolledBack { has_begun_task: true }
                if is_recent && !self.did_well_afterwards() =>
            {
                AlarmCause::Task(None)
            }
            SuspectState::Running if has_better_baseline && self.is_candidate_worse(evidence) => {
                AlarmCause::Deployment
            }
            SuspectState::Running | SuspectState::RolledBack { .. } => AlarmCause::AllReleases,
        }
    }

    /// Compares the two releases that a running rollout has in service.
    fn is_candidate_worse(self, evidence: &Evidence) -> bool {
        let recent = |deployment| self.requests_of(deployment, RECENT_SECONDS);
        match evidence {
            Evidence::Crashes { release, .. } => *release == self.candidate.release,
            _ => is_material_difference(recent(self.candidate), recent(self.baseline)),
        }
    }

    /// Whether the candidate did well before the failures began. A crash needs no outside cause,
    /// however late it comes.
    fn has_candidate_served_well(self, evidence: &Evidence, is_rollback: bool) -> bool {
        match self.route_past(evidence, self.candidate) {
            _ if matches!(evidence, Evidence::Crashes { .. }) => false,
            // After a rollback, the record includes the release's earlier time in service.
            _ if is_rollback => self.did_well_afterwards(),
            RoutePast::Served { count, .. } => count >= PROVING_SUCCESSES_MIN,
            RoutePast::NotServed => false,
            RoutePast::Unknown => self.record.is_some_and(|record| {
                record.result == GuardResult::Passed
                    && !is_material_difference(record.release, record.before_rollout)
            }),
        }
    }

    fn has_baseline_served_well(self, evidence: &Evidence) -> bool {
        let has_served = match self.route_past(evidence, self.baseline) {
            RoutePast::Served { has_failed_since, .. } => !has_failed_since,
            RoutePast::NotServed => false,
            RoutePast::Unknown => self.record.is_none_or(|record| {
                (record.before_rollout + record.previous_release).failure_rate() <= FAILURE_RATE_MAX
            }),
        };
        has_served && !self.has_baseline_crashed && !self.is_baseline_broken
    }

    /// Whether what the rollout has left in service did clearly better right afterwards than it
    /// does now. A task that has broken it does so at once.
    fn did_well_afterwards(self) -> bool {
        let Some((deployment, age)) = self.result else { return false };
        let age = age.min(HISTORY_SECONDS);
        let [all, later] =
            [age, age.saturating_sub(PROVING_SECONDS)].map(|it| self.requests_of(deployment, it));
        let first = RequestCount::new(all.served - later.served, all.failed - later.failed);
        first.served >= PROVING_REQUESTS_MIN
            && first.failure_rate() <= FAILURE_RATE_MAX
            && is_material_difference(later, first)
    }

    fn requests_of(self, deployment: Deployment, seconds: u64) -> RequestCount {
        let from = self.now.saturating_sub(seconds);
        self.history.map(|it| it.total_after_warmup((deployment, 0), 0, from)).unwrap_or_default()
    }

    fn failing_route(self, evidence: &Evidence) -> Option<String> {
        match evidence {
            Evidence::ServedRoute(BrokenRoute { route, .. })
            | Evidence::MissingRoute { route, .. } => Some(route.clone()),
            Evidence::ErrorRise { .. } | Evidence::ErrorRate { .. } => {
                self.history?.routes.most_failing(self.now, None).first().map(ToString::to_string)
            }
            _ => None,
        }
    }

    fn route_past(self, evidence: &Evidence, deployment: Deployment) -> RoutePast {
        let route = self.history.zip(self.failing_route(evidence));
        route.map_or(RoutePast::Unknown, |(history, it)| history.routes.past_of(&it, deployment))
    }
}
