//! Finds the cause of an alarm, from which its fix follows.
//!
//! A change is the cause only if it has never done well where it fails now, and what it has
//! replaced has. That a deployment came first is not enough: a database can fail at any time.

use super::alarms::AlarmCheck;
use crate::health::state::{AlarmCause, AlarmKind, BLAME_WINDOW_SECS};
use crate::rollout::state::{Rollout, RolloutPhase};
use baton_base::id::{LogIndex, NodeId, ReleaseId};
use baton_guard::Deployment;
use baton_guard::record::GuardResult;
use baton_guard::request_counts::RequestCount;
use baton_guard::requests::history::{HISTORY_SECONDS, second};
use baton_guard::requests::sequential_test::is_material_difference;
use baton_guard::routes::history::RoutePast;

/// Successes on a route after which its later failures are not the release's.
const PROVING_SUCCESSES_MIN: u32 = 5;

/// Seconds after a rollback, and successes in them, that clear the tasks which it has not undone.
const PROVING_SECONDS: u64 = 20;
const PROVING_REQUESTS_MIN: u64 = 20;

/// Highest share of failed requests with which a release has served well.
const FAILURE_RATE_MAX: f64 = 0.1;

/// Seconds in which the two releases of a running rollout are compared.
const RECENT_SECONDS: u64 = 30;

/// An alarm that is due, with what is known about the failures.
pub(crate) struct AlarmEvidence {
    pub(crate) kind: AlarmKind,
    pub(crate) message: String,
    /// Only server that fails, of several with the same release.
    pub(crate) server: Option<NodeId>,
    /// Release that crashes.
    pub(crate) release: Option<ReleaseId>,
    /// Route that fails most.
    pub(crate) route: Option<String>,
}

impl AlarmEvidence {
    pub(crate) fn new(kind: AlarmKind, message: String) -> Self {
        Self { kind, message, server: None, release: None, route: None }
    }
}

impl AlarmCheck<'_> {
    pub(crate) fn cause(self, evidence: &AlarmEvidence) -> AlarmCause {
        let alarm = self.group.health.alarms.get(&evidence.kind);
        let last_rollout = self.group.rollouts.iter().rfind(|rollout| {
            rollout.previous.is_some() && (!rollout.is_restart || rollout.is_settings_only())
        });
        if let Some(node) = evidence.server {
            return AlarmCause::OneServer(node);
        }
        let Some(rollout) = last_rollout.filter(|_| evidence.kind != AlarmKind::SharedFailure)
        else {
            return AlarmCause::AllReleases;
        };
        let began_at = alarm.map_or(self.wall_time, |it| it.at);
        // The evidence fades, and an election loses it.
        let settled_cause = alarm.filter(|it| rollout.ended_at.is_some_and(|at| at < it.at));
        if let Some(cause @ (AlarmCause::Deployment | AlarmCause::Task(_))) =
            settled_cause.and_then(|it| it.cause)
        {
            return cause;
        }
        let is_recent =
            rollout.ended_at.is_none_or(|at| began_at.0.saturating_sub(at.0) < BLAME_WINDOW_SECS);
        let is_cause_possible = evidence.route.is_some() || is_recent;
        match &rollout.phase {
            _ if !is_cause_possible => AlarmCause::AllReleases,
            RolloutPhase::Done => self.cause_after(rollout, evidence, alarm.map(|it| it.index)),
            _ if rollout.observations.broken_previous.is_some() => AlarmCause::Task(None),
            RolloutPhase::RolledBack { .. }
                if rollout.describe_begun_tasks().is_some()
                    && is_recent
                    && !self.did_well_after(rollout) =>
            {
                AlarmCause::Task(None)
            }
            RolloutPhase::RolledBack { .. } => AlarmCause::AllReleases,
            _ => self.cause_during(rollout, evidence),
        }
    }

    /// Compares the two releases that a rollout has in service.
    fn cause_during(self, rollout: &Rollout, evidence: &AlarmEvidence) -> AlarmCause {
        let Some(previous) = self.reports.baseline(self.group, rollout) else {
            return AlarmCause::AllReleases;
        };
        let recent = |deployment| {
            let from = second(self.now).saturating_sub(RECENT_SECONDS);
            let history = self.reports.requests(self.name);
            history.map_or_else(RequestCount::default, |it| {
                it.total_after_warmup((deployment, 0), 0, from)
            })
        };
        let is_new_release_worse = match evidence.kind {
            AlarmKind::CrashLoop => evidence.release == Some(rollout.release),
            _ => is_material_difference(recent(self.group.candidate(rollout)), recent(previous)),
        };
        match is_new_release_worse && self.has_previous_served_well(rollout, evidence) {
            true => AlarmCause::Deployment,
            false => AlarmCause::AllReleases,
        }
    }

    fn cause_after(
        self,
        change: &Rollout,
        evidence: &AlarmEvidence,
        raised_at: Option<LogIndex>,
    ) -> AlarmCause {
        let is_older_than_change = raised_at.is_some_and(|index| index < change.id.0);
        if is_older_than_change || self.has_release_served_well(change, evidence) {
            return AlarmCause::AllReleases;
        }
        let better_release =
            change.previous.filter(|_| self.has_previous_served_well(change, evidence));
        let goes_past_task = self.group.is_rollback(change)
            && !change.is_restart
            && self.cluster.describe_tasks_since(self.group, change.release).is_some();
        match better_release {
            _ if goes_past_task => AlarmCause::Task(better_release),
            Some(_) => AlarmCause::Deployment,
            None => AlarmCause::AllReleases,
        }
    }

    fn route_past(self, evidence: &AlarmEvidence, deployment: Deployment) -> RoutePast {
        let history = self.reports.requests(self.name).zip(evidence.route.as_ref());
        history.map_or(RoutePast::Unknown, |(history, route)| {
            history.routes.past_of(route, deployment)
        })
    }

    /// Whether what a change has brought did well before the failures began. A crash needs no
    /// outside cause, however late it comes.
    fn has_release_served_well(self, change: &Rollout, evidence: &AlarmEvidence) -> bool {
        match self.route_past(evidence, self.group.candidate(change)) {
            _ if evidence.kind == AlarmKind::CrashLoop => false,
            // After a rollback, the record includes the release's earlier time in service.
            _ if self.group.is_rollback(change) && !change.is_restart => {
                self.did_well_after(change)
            }
            RoutePast::Served { count, .. } => count >= PROVING_SUCCESSES_MIN,
            RoutePast::NotServed => false,
            RoutePast::Unknown => change.observations.error_record.is_some_and(|record| {
                record.result == GuardResult::Passed
                    && !is_material_difference(record.release, record.before_rollout)
            }),
        }
    }

    /// Whether the release that a finished rollout has left in service did clearly better right
    /// afterwards than it does now. A task that has broken it does so at once.
    fn did_well_after(self, rollout: &Rollout) -> bool {
        let (Some(history), Some(release), Some(ended_at)) =
            (self.reports.requests(self.name), rollout.target(), rollout.ended_at)
        else {
            return false;
        };
        let age = self.wall_time.0.saturating_sub(ended_at.0).min(HISTORY_SECONDS);
        let since = |seconds_ago: u64| {
            history.total_after_warmup(
                (self.group.deployment(release), 0),
                0,
                second(self.now).saturating_sub(seconds_ago),
            )
        };
        let (all, later) = (since(age), since(age.saturating_sub(PROVING_SECONDS)));
        let first = RequestCount::new(all.served - later.served, all.failed - later.failed);
        first.served >= PROVING_REQUESTS_MIN
            && first.failure_rate() <= FAILURE_RATE_MAX
            && is_material_difference(later, first)
    }

    fn has_previous_served_well(self, change: &Rollout, evidence: &AlarmEvidence) -> bool {
        let Some(previous) = self.reports.baseline(self.group, change) else { return false };
        let is_settings_only = change.is_settings_only();
        let has_crashed = self
            .group
            .health
            .crashes_of(previous.release, LogIndex::default())
            .any(|crash| !is_settings_only || crash.index < change.id.0);
        let has_served = match self.route_past(evidence, previous) {
            RoutePast::Served { has_failed_since, .. } => !has_failed_since,
            RoutePast::NotServed => false,
            RoutePast::Unknown => change.observations.error_record.is_none_or(|record| {
                (record.before_rollout + record.previous_release).failure_rate() <= FAILURE_RATE_MAX
            }),
        };
        has_served && !has_crashed && change.observations.broken_previous.is_none()
    }
}
