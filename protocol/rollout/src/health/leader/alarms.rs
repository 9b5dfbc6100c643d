//! Raises and clears alarms: problems that affect the users of a service, during a rollout or long
//! after it.
//!
//! An alarm reports a shared failure, a crash loop, a rise of errors after a change, a high error
//! rate, or a route that is broken or gone. `alarm_cause` finds out why.

use std::collections::BTreeMap;

use super::alarm_cause::AlarmEvidence;
use super::reports::HealthReports;
use crate::group::state::Group;
use crate::health::state::{
    AlarmKind, BLAME_WINDOW_SECS, CRASH_LOOP_WINDOW_SECS, CRASHES_MAX, HealthRecord,
};
use crate::rollout::state::Rollout;
use crate::state::ClusterState;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, LogIndex, NodeId};
use baton_base::mutant::Mutant;
use baton_base::time::{Instant, UnixTime};
use baton_base::{mutant, text};
use baton_guard::Deployment;
use baton_guard::request_counts::RequestCount;
use baton_guard::requests::comparison::to_periods;
use baton_guard::requests::history::{RequestHistory, second};
use baton_guard::requests::sequential_test::{Assessment, Certainty, ComparisonBaseline, assess};
use baton_guard::requests::symptom::Symptom;
use baton_guard::routes::history::MissingRoute;
use baton_guard::routes::judgment::{BrokenRoute, RouteComparison};

/// Share of hanging requests that raises an alarm regardless of the earlier share. It is high
/// because clients abandon many requests to a service with long polling.
const HANGING_SHARE: f64 = 0.75;
/// Fixed baseline of 10 % failures. Twice this share, 20 %, raises `AlarmKind::ManyErrors`
/// regardless of the earlier share.
const TOLERABLE_BASELINE: RequestCount = RequestCount::new(900_000, 100_000);
/// How many of the latest seconds with requests are judged. An alarm ends at most this long after
/// its cause.
const JUDGED_PERIODS: usize = 60;
const CAUSE_INTERVAL_SECONDS: u64 = 5;
/// Maximum bytes of a service's output that an alarm quotes.
const QUOTE_BYTES_MAX: usize = 200;

/// Inputs of one check of a group's service.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AlarmCheck<'a> {
    pub(crate) now: Instant,
    pub(crate) wall_time: UnixTime,
    pub(crate) cluster: &'a ClusterState,
    pub(crate) reports: &'a HealthReports,
    pub(crate) name: &'a GroupName,
    pub(crate) group: &'a Group,
}

impl AlarmCheck<'_> {
    /// Returns the health of the service if it differs from the health in the log.
    pub(crate) fn health_update(self) -> Option<HealthRecord> {
        let (health, mut crashes, mut running) =
            (&self.group.health, BTreeMap::new(), BTreeMap::new());
        for (node, report) in
            self.reports.fresh_reports(self.now, self.cluster, self.group.members.keys().copied())
        {
            let Some((report, service)) =
                report.and_then(|it| Some((it, it.services.get(self.name)?)))
            else {
                continue;
            };
            running.extend(service.deployment(self.group).map(|it| (node, it)));
            let new_crashes = service.crashes.as_ref().filter(|reported| {
                health.unrecorded_crash_count(node, report.incarnation, reported) > 0
            });
            if let Some(new_crashes) = new_crashes.filter(|_| crashes.len() < CRASHES_MAX) {
                crashes.insert(node, (report.incarnation, new_crashes.clone()));
            }
        }
        // A shared failure explains the errors, so they raise no alarm of their own.
        let request_alarm = self.shared_failure().or_else(|| {
            let alarm = self.error_alarm(&running).or_else(|| self.symptom_alarm())?;
            let (routes, now) = (&self.reports.requests(self.name)?.routes, second(self.now));
            Some(AlarmEvidence {
                message: alarm.message + &routes.describe_most_failing(now, None),
                route: routes.most_failing(now, None).first().map(ToString::to_string),
                ..alarm
            })
        });
        let request_alarm =
            request_alarm.or_else(|| self.broken_route()).or_else(|| self.missing_route());
        let found = Vec::from_iter(request_alarm.into_iter().chain(self.crash_loop(&running)));
        let causes = found.iter().map(|it| (it.kind, self.cause(it))).collect_map();
        let alarms = found.into_iter().map(|it| (it.kind, it.message)).collect_map();
        // A cause is corrected only now and then, so that one which wavers cannot fill the log.
        let has_new_cause = second(self.now).is_multiple_of(CAUSE_INTERVAL_SECONDS)
            && health.alarms.iter().any(|(kind, it)| it.cause != causes.get(kind).copied());
        let has_changed =
            !crashes.is_empty() || has_new_cause || !alarms.keys().eq(health.alarms.keys());
        has_changed.then(|| HealthRecord { group: self.name.clone(), alarms, crashes, causes })
    }

    /// Returns an alarm for a route that the release only answers with 404 or 405.
    fn missing_route(self) -> Option<AlarmEvidence> {
        let history = self.reports.requests(self.name).filter(|_| {
            !self.group.policy.error_guard_off && self.group.active_rollout().is_none()
        })?;
        // A rollback is meant to take the routes of the newer release away.
        let release = self
            .group
            .last_change()
            .filter(|it| !self.group.is_rollback(it))
            .and(self.group.stable)?;
        let routes = history.routes.missing(self.group.deployment(release));
        let MissingRoute { route, count, status, .. } = routes
            .filter(|it| second(self.now) < it.last_at + BLAME_WINDOW_SECS)
            .max_by_key(|it| it.count)?;
        let message = format!(
            "{} has answered all {count} requests for {route} with {status}, and that route had always worked. If that is meant, name it in `intended` under [ready]",
            self.cluster.version_of(release)
        );
        Some(AlarmEvidence {
            route: Some(route.to_owned()),
            ..AlarmEvidence::new(AlarmKind::ErrorRise, message)
        })
    }

    fn shared_failure(self) -> Option<AlarmEvidence> {
        let outage = self.reports.outage(self.name).filter(|it| it.is_shared)?;
        let node = *outage.partly_failing.first()?;
        let reason = quote(&self.reports.describe_service(self.now, self.cluster, self.name, node));
        let message = format!(
            "most servers fail their probe, so baton keeps them in the balancer ({} is {reason})",
            self.cluster.node_name(node)
        );
        Some(AlarmEvidence::new(AlarmKind::SharedFailure, message))
    }

    fn crash_loop(self, running: &BTreeMap<NodeId, Deployment>) -> Option<AlarmEvidence> {
        let releases = running.values().map(|it| it.release).collect_set();
        let crash_loop = releases.into_iter().find_map(|release| {
            // An admin who restarts the service has usually removed the cause.
            let last_rollout = self.group.rollouts.iter().rfind(|it| it.release == release);
            self.group.crash_loop(
                release,
                last_rollout.map_or(LogIndex::default(), Rollout::attempt_start_index),
                self.wall_time,
            )
        })?;
        let message = format!(
            "{} has crashed {} times within {} minutes, last on {} ({})",
            self.cluster.version_of(crash_loop.last.report.release),
            crash_loop.count,
            CRASH_LOOP_WINDOW_SECS / 60,
            self.cluster.node_name(crash_loop.last.node),
            quote(&crash_loop.last.report.reason)
        );
        let release = crash_loop.last.report.release;
        let is_one_server = crash_loop.servers.len() == 1
            && running.values().filter(|it| it.release == release).count() > 1;
        Some(AlarmEvidence {
            server: is_one_server.then_some(crash_loop.last.node),
            release: Some(release),
            ..AlarmEvidence::new(AlarmKind::CrashLoop, message)
        })
    }

    fn error_alarm(self, running: &BTreeMap<NodeId, Deployment>) -> Option<AlarmEvidence> {
        let is_guard_on =
            !self.group.policy.error_guard_off && !mutant::active(Mutant::AlarmLeftOut);
        let history = self.reports.requests(self.name).filter(|_| is_guard_on)?;
        // Skip the requests up to the end of the last shared failure, with a margin.
        let from_second = self
            .reports
            .outage(self.name)
            .and_then(|it| it.shared_at)
            .map_or(0, |at| second(at) + 2);
        let runs = |node, deployment| running.get(&node) == Some(&deployment);
        let (worst_count, worst_instance) = history
            .totals(from_second)
            .filter(|((node, deployment), it)| it.failed > 0 && runs(*node, *deployment))
            .map(|(instance, it)| (it, instance))
            .max_by_key(|(it, _)| it.failed)?;
        let request_series = history.series(from_second, runs);
        if let Some((rollout, baseline)) = self.suspect_rollout()
            && let Some(assessment) =
                self.judge(AlarmKind::ErrorRise, request_series.values().copied(), baseline)
            && !is_caused_by_one_server(history, from_second, worst_count, running.len())
        {
            let change = self.describe_change(rollout);
            let message = format!(
                "{} requests have failed with {change}, and {baseline} before",
                assessment.judged
            );
            return Some(AlarmEvidence::new(AlarmKind::ErrorRise, message));
        }
        let kind = AlarmKind::ManyErrors;
        let message = match self.judge(kind, request_series.into_values(), TOLERABLE_BASELINE) {
            Some(assessment) => format!("{} requests have failed", assessment.judged),
            None => {
                let seconds = history.seconds(worst_instance, from_second).map(|(_, it)| it);
                let failed = self.judge(kind, seconds, TOLERABLE_BASELINE)?.judged;
                format!(
                    "{failed} requests have failed on {}",
                    self.cluster.node_name(worst_instance.0)
                )
            }
        };
        let (node, deployment) = worst_instance;
        let server_count = running.values().filter(|it| **it == deployment).count();
        let same_deployment = history.filtered(|_, it| it == deployment);
        Some(AlarmEvidence {
            server: is_caused_by_one_server(
                &same_deployment,
                from_second,
                worst_count,
                server_count,
            )
            .then_some(node),
            ..AlarmEvidence::new(kind, message)
        })
    }

    /// Returns an alarm if most requests show a symptom that was rare before the last change, or if
    /// most requests hang.
    fn symptom_alarm(self) -> Option<AlarmEvidence> {
        let history =
            self.reports.requests(self.name).filter(|_| !self.group.policy.error_guard_off)?;
        let (deployment, from_second) = (
            self.group.deployment(self.group.stable?),
            second(self.now).saturating_sub(JUDGED_PERIODS as u64),
        );
        let recent_requests = |symptom: Symptom| {
            history.total_after_warmup((deployment, 0), symptom.warmup_seconds(), from_second)
        };
        let judge = |kind, symptom: Symptom, baseline| {
            let series = history
                .with_symptom_as_failure(symptom, (deployment, 0))
                .series(from_second, |_, it| it == deployment);
            self.judge(kind, series.into_values(), baseline)
        };
        let rise_alarm = |symptom: Symptom| {
            let (rollout, requests_before) = self.suspect_rollout()?;
            let is_relevant = match symptom {
                // The history forgets the previous release, and the alarm must outlast that.
                Symptom::Refused => {
                    history.has_lost_users(
                        (deployment, from_second),
                        self.reports.baseline(self.group, rollout)?,
                    ) || self.is_raised(AlarmKind::ErrorRise)
                }
                Symptom::Redirected => !rollout.observations.are_redirects_intended,
                Symptom::Unanswered | Symptom::Slow => true,
            };
            (is_relevant && symptom.dominates(recent_requests(symptom), requests_before))
                .then_some(())?;
            let failures_before = symptom.as_failures(requests_before);
            let assessment = judge(AlarmKind::ErrorRise, symptom, failures_before)?;
            let (change, description) = (self.describe_change(rollout), symptom.description());
            let message = format!(
                "{} requests have failed with {change}, and {failures_before} before, counting {description}",
                assessment.judged
            );
            Some(AlarmEvidence::new(AlarmKind::ErrorRise, message))
        };
        Symptom::ALL.into_iter().find_map(rise_alarm).or_else(|| {
            let (kind, hang) = (AlarmKind::ManyErrors, Symptom::Unanswered);
            let assessment = (hang.share(recent_requests(hang)) > HANGING_SHARE)
                .then(|| judge(kind, hang, TOLERABLE_BASELINE))??;
            Some(AlarmEvidence::new(
                kind,
                format!(
                    "{} requests have failed, counting {}",
                    assessment.judged,
                    hang.description()
                ),
            ))
        })
    }

    /// Returns an alarm for a route that used to work and fails every request. It counts as a rise
    /// of errors if the failures began with the last change or soon after it.
    fn broken_route(self) -> Option<AlarmEvidence> {
        let history = self.reports.requests(self.name).filter(|_| {
            !self.group.policy.error_guard_off && !mutant::active(Mutant::AlarmLeftOut)
        })?;
        // Skip the requests up to the end of the last shared failure, with a margin.
        let from_second = self
            .reports
            .outage(self.name)
            .and_then(|outage| outage.shared_at)
            .map_or(0, |at| second(at) + 2);
        let candidate = self.group.deployment(self.group.stable?);
        let comparison = RouteComparison { history, candidate, previous: None, from_second };
        let is_ongoing = |route: &BrokenRoute, min_certainty| {
            route.certainty >= min_certainty
                && second(self.now) < route.last_failure.0 + BLAME_WINDOW_SECS
        };
        let route_broken_by_change = self.group.last_change().and_then(|rollout| {
            let previous = self.reports.baseline(self.group, rollout);
            let is_recent = self.suspect_rollout().is_some();
            RouteComparison { previous, ..comparison }.worst(|route| {
                route.has_never_worked() || (is_recent && is_ongoing(route, Certainty::Suspect))
            })
        });
        let kind = if route_broken_by_change.is_some() {
            AlarmKind::ErrorRise
        } else {
            AlarmKind::ManyErrors
        };
        let route = route_broken_by_change.or_else(|| {
            comparison
                .worst(|route| route.has_never_worked() || is_ongoing(route, Certainty::Worse))
        })?;
        let message = route.describe(&self.cluster.version_of(candidate.release), None);
        Some(AlarmEvidence { route: Some(route.route), ..AlarmEvidence::new(kind, message) })
    }

    /// Names the version or the settings that a rollout has deployed.
    fn describe_change(self, rollout: &Rollout) -> String {
        let version = self.cluster.version_of(rollout.release);
        match &rollout.settings {
            Some(step) if rollout.is_restart => format!("the new {}", step.names),
            Some(step) => format!("{version} and the new {}", step.names),
            None => version,
        }
    }

    /// Returns the last change of the release or the settings, and the requests before it, if that
    /// change would be blamed for a rise of errors.
    fn suspect_rollout(&self) -> Option<(&Rollout, RequestCount)> {
        let rollout = self.group.last_change()?;
        // What a task has broken is no measure.
        let is_broken = rollout.observations.broken_previous.is_some();
        let is_recent = self.wall_time.0.abs_diff(rollout.ended_at?.0) < BLAME_WINDOW_SECS
            && self.group.active_rollout().is_none();
        let errors = rollout
            .observations
            .error_record
            .filter(|_| is_recent || self.is_raised(AlarmKind::ErrorRise))?;
        let during_rollout =
            if is_broken { RequestCount::default() } else { errors.previous_release };
        Some((rollout, errors.before_rollout + during_rollout))
    }

    /// Judges the latest of `seconds`. Keeping an alarm on takes less certainty than raising it, so
    /// that the alarm does not flap.
    fn judge(
        self,
        kind: AlarmKind,
        seconds: impl Iterator<Item = RequestCount>,
        baseline: RequestCount,
    ) -> Option<Assessment> {
        let periods = to_periods(seconds);
        let assessment =
            assess(periods.rchunks(JUDGED_PERIODS).next()?, ComparisonBaseline::Earlier(baseline));
        (assessment.certainty
            >= if self.is_raised(kind) { Certainty::Suspect } else { Certainty::Worse })
        .then_some(assessment)
    }

    fn is_raised(self, kind: AlarmKind) -> bool {
        self.group.health.alarms.contains_key(&kind)
    }
}

/// Returns whether one of several servers, whose requests are `worst_count`, has at least 90 % of
/// the failures, so that the release is not their cause.
fn is_caused_by_one_server(
    history: &RequestHistory,
    from_second: u64,
    worst_count: RequestCount,
    server_count: usize,
) -> bool {
    let total: RequestCount = history.totals(from_second).map(|(_, count)| count).sum();
    server_count > 1 && worst_count.failed >= total.failed - total.failed / 10
}

fn quote(description: &str) -> String {
    text::shorten(description.lines().next().unwrap_or_default(), QUOTE_BYTES_MAX)
}
