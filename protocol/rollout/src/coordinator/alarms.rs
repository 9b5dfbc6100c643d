//! Raises and clears alarms: problems that affect the users of a service, during a rollout or long
//! after it.
//!
//! An alarm reports a shared failure, a crash loop, a rise of errors after a change, or a high
//! error rate.

use std::collections::BTreeMap;

use super::health_reports::HealthReports;
use super::request_errors::comparison::to_periods;
use super::request_errors::history::{REPLACED_SETTINGS, RequestHistory, second};
use super::request_errors::statistics::{Assessment, Certainty, ComparisonBaseline, assess};
use super::request_errors::symptom::Symptom;
use super::routes::judgment::{BrokenRoute, RouteComparison};
use crate::agent::request_counts::RequestCount;
use crate::cluster::ClusterState;
use crate::cluster::group::Group;
use crate::cluster::health::{
    AlarmKind, BLAME_WINDOW_SECS, CRASH_LOOP_WINDOW_SECS, CRASHES_MAX, HealthRecord,
};
use crate::cluster::rollout::Rollout;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, LogIndex, NodeId, ReleaseId};
use baton_base::mutant::{self, Mutant};
use baton_base::text;
use baton_base::time::{Instant, UnixTime};

/// Share of hanging requests that raises an alarm regardless of the earlier share. It is high
/// because clients abandon many requests to a service with long polling.
const HANGING_SHARE: f64 = 0.75;
/// Fixed baseline of 10 % failures. Twice this share, 20 %, raises `AlarmKind::ManyErrors`
/// regardless of the earlier share.
const TOLERABLE_BASELINE: RequestCount = RequestCount::new(900_000, 100_000);
/// How many of the latest seconds with requests are judged. An alarm ends at most this long after
/// its cause.
const JUDGED_PERIODS: usize = 60;
/// Maximum bytes of a service's output that an alarm quotes.
const QUOTE_BYTES_MAX: usize = 200;

/// Inputs of one check of a group's service.
#[derive(Clone, Copy, Debug)]
pub(super) struct AlarmCheck<'a> {
    pub(super) now: Instant,
    pub(super) wall: UnixTime,
    pub(super) cluster: &'a ClusterState,
    pub(super) reports: &'a HealthReports,
    pub(super) name: &'a GroupName,
    pub(super) group: &'a Group,
}

impl AlarmCheck<'_> {
    /// Returns the health of the service if it differs from the health in the log.
    pub(super) fn health_update(self) -> Option<HealthRecord> {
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
            running.extend(service.release.map(|release| (node, release)));
            let new = service
                .crashes
                .as_ref()
                .filter(|reported| health.unrecorded(node, report.incarnation, reported) > 0);
            if let Some(new) = new.filter(|_| crashes.len() < CRASHES_MAX) {
                crashes.insert(node, (report.incarnation, new.clone()));
            }
        }
        // A shared failure explains the errors, so they raise no alarm of their own.
        let request_alarm = self.shared_failure().or_else(|| {
            let (kind, message) = self.error_alarm(&running).or_else(|| self.symptom_alarm())?;
            let routes = &self.reports.requests(self.name)?.routes;
            Some((kind, message + &routes.describe_most_failing(second(self.now), None)))
        });
        let request_alarm = request_alarm.or_else(|| self.broken_route());
        let alarms = request_alarm.into_iter().chain(self.crash_loop(&running)).collect_map();
        let has_changed = !crashes.is_empty() || !alarms.keys().eq(health.alarms.keys());
        has_changed.then(|| HealthRecord { group: self.name.clone(), alarms, crashes })
    }

    fn shared_failure(self) -> Option<(AlarmKind, String)> {
        let outage = self.reports.outage(self.name).filter(|it| it.is_shared)?;
        let node = *outage.running.first()?;
        let reason = quote(&self.reports.describe_service(self.now, self.cluster, self.name, node));
        let message = format!(
            "most servers fail their probe, so baton keeps them in the balancer ({} is {reason})",
            self.cluster.node_name(node)
        );
        Some((AlarmKind::SharedFailure, message))
    }

    fn crash_loop(self, running: &BTreeMap<NodeId, ReleaseId>) -> Option<(AlarmKind, String)> {
        let releases = running.values().copied().collect_set();
        let found = releases.into_iter().find_map(|release| {
            // An admin who restarts the service has usually removed the cause.
            let started = self.group.rollouts.iter().rfind(|it| it.release == release);
            self.group.crash_loop(
                release,
                started.map_or(LogIndex::default(), Rollout::attempt_began),
                self.wall,
            )
        })?;
        let message = format!(
            "{} has crashed {} times within {} minutes, last on {} ({})",
            self.cluster.version_of(found.last.report.release),
            found.count,
            CRASH_LOOP_WINDOW_SECS / 60,
            self.cluster.node_name(found.last.node),
            quote(&found.last.report.reason)
        );
        Some((AlarmKind::CrashLoop, message))
    }

    fn error_alarm(self, running: &BTreeMap<NodeId, ReleaseId>) -> Option<(AlarmKind, String)> {
        let is_on = !self.group.policy.error_guard_off && !mutant::active(Mutant::AlarmLeftOut);
        let history = self.reports.requests(self.name).filter(|_| is_on)?;
        let from = self
            .reports
            .outage(self.name)
            .and_then(|it| it.shared_at)
            .map_or(0, |at| second(at) + 2);
        let runs = |node, release| running.get(&node) == Some(&release);
        let (count, worst) = history
            .totals(from)
            .filter(|((node, release), it)| it.failed > 0 && runs(*node, *release))
            .map(|(instance, it)| (it, instance))
            .max_by_key(|(it, _)| it.failed)?;
        let all = history.series(from, runs);
        if let Some((rollout, before)) = self.suspect_rollout()
            && let Some(found) = self.judge(AlarmKind::ErrorRise, all.values().copied(), before)
            && !is_caused_by_one_server(history, from, count, running.len())
        {
            let change = self.describe_change(rollout);
            let message =
                format!("{} requests have failed with {change}, and {before} before", found.tried);
            return Some((AlarmKind::ErrorRise, message));
        }
        let kind = AlarmKind::ManyErrors;
        if let Some(found) = self.judge(kind, all.into_values(), TOLERABLE_BASELINE) {
            return Some((kind, format!("{} requests have failed", found.tried)));
        }
        let found =
            self.judge(kind, history.seconds(worst, from).map(|(_, it)| it), TOLERABLE_BASELINE)?;
        Some((
            kind,
            format!("{} requests have failed on {}", found.tried, self.cluster.node_name(worst.0)),
        ))
    }

    /// Returns an alarm if most requests show a symptom that was rare before the last change, or if
    /// most requests hang.
    fn symptom_alarm(self) -> Option<(AlarmKind, String)> {
        let history =
            self.reports.requests(self.name).filter(|_| !self.group.policy.error_guard_off)?;
        let (release, from) =
            (self.group.stable?, second(self.now).saturating_sub(JUDGED_PERIODS as u64));
        let recent = |symptom: Symptom| {
            history.total_after_warmup((release, 0), symptom.warmup_seconds(), from)
        };
        let judge = |kind, symptom: Symptom, usual| {
            let series = history
                .with_symptom_as_failure(symptom, (release, 0))
                .series(from, |_, it| it == release);
            self.judge(kind, series.into_values(), usual)
        };
        let rise = |symptom: Symptom| {
            let (rollout, before) = self.suspect_rollout()?;
            let counts = match symptom {
                // The history forgets the previous release, and the alarm must outlast that.
                Symptom::Refused => {
                    history.has_lost_users((release, from), rollout.previous?)
                        || self.is_raised(AlarmKind::ErrorRise)
                }
                Symptom::Redirected => !rollout.findings.redirects_are_meant,
                Symptom::Unanswered | Symptom::Slow => true,
            };
            (counts && symptom.dominates(recent(symptom), before)).then_some(())?;
            let before = symptom.as_failures(before);
            let found = judge(AlarmKind::ErrorRise, symptom, before)?;
            let (change, description) = (self.describe_change(rollout), symptom.description());
            let message = format!(
                "{} requests have failed with {change}, and {before} before, counting {description}",
                found.tried
            );
            Some((AlarmKind::ErrorRise, message))
        };
        Symptom::ALL.into_iter().find_map(rise).or_else(|| {
            let (kind, hang) = (AlarmKind::ManyErrors, Symptom::Unanswered);
            let found = (hang.share(recent(hang)) > HANGING_SHARE)
                .then(|| judge(kind, hang, TOLERABLE_BASELINE))??;
            Some((
                kind,
                format!("{} requests have failed, counting {}", found.tried, hang.description()),
            ))
        })
    }

    /// Returns an alarm for a route that used to work and fails every request. It counts as a rise
    /// of errors if the failures began with the last change or soon after it.
    fn broken_route(self) -> Option<(AlarmKind, String)> {
        let history = self.reports.requests(self.name).filter(|_| {
            !self.group.policy.error_guard_off && !mutant::active(Mutant::AlarmLeftOut)
        })?;
        let from = self
            .reports
            .outage(self.name)
            .and_then(|outage| outage.shared_at)
            .map_or(0, |at| second(at) + 2);
        let comparison =
            RouteComparison { history, release: self.group.stable?, previous: None, from };
        let lasts = |broken: &BrokenRoute, least| {
            broken.assessment.certainty >= least
                && second(self.now) < broken.last_failure.0 + BLAME_WINDOW_SECS
        };
        let rise = self.group.last_change().and_then(|rollout| {
            let previous =
                if rollout.is_settings_only() { Some(REPLACED_SETTINGS) } else { rollout.previous };
            let is_recent = self.suspect_rollout().is_some();
            RouteComparison { previous, ..comparison }.worst(|broken| {
                broken.has_never_worked() || (is_recent && lasts(broken, Certainty::Suspect))
            })
        });
        let kind = if rise.is_some() { AlarmKind::ErrorRise } else { AlarmKind::ManyErrors };
        let broken = rise.or_else(|| {
            comparison.worst(|broken| broken.has_never_worked() || lasts(broken, Certainty::Worse))
        })?;
        Some((kind, broken.describe(&self.cluster.version_of(comparison.release), None)))
    }

    /// Names the version or the settings that a rollout has deployed.
    fn describe_change(self, rollout: &Rollout) -> String {
        let version = self.cluster.version_of(rollout.release);
        match &rollout.settings {
            Some(step) if rollout.restart => format!("the new {}", step.names),
            Some(step) => format!("{version} and the new {}", step.names),
            None => version,
        }
    }

    /// Returns the last change of the release or the settings, and the requests before it, if that
    /// change would be blamed for a rise of errors.
    fn suspect_rollout(&self) -> Option<(&Rollout, RequestCount)> {
        let rollout = self.group.last_change()?;
        let is_recent = self.wall.0.abs_diff(rollout.ended_at?.0) < BLAME_WINDOW_SECS
            && self.group.active().is_none();
        let errors = rollout
            .findings
            .errors
            .filter(|_| is_recent || self.is_raised(AlarmKind::ErrorRise))?;
        Some((rollout, errors.before + errors.previous))
    }

    /// Judges the latest of `seconds`. Keeping an alarm on takes less certainty than raising it, so
    /// that the alarm does not flap.
    fn judge(
        self,
        kind: AlarmKind,
        seconds: impl Iterator<Item = RequestCount>,
        usual: RequestCount,
    ) -> Option<Assessment> {
        let periods = to_periods(seconds);
        let found =
            assess(periods.rchunks(JUDGED_PERIODS).next()?, ComparisonBaseline::Earlier(usual));
        (found.certainty
            >= if self.is_raised(kind) { Certainty::Suspect } else { Certainty::Worse })
        .then_some(found)
    }

    fn is_raised(self, kind: AlarmKind) -> bool {
        self.group.health.alarms.contains_key(&kind)
    }
}

/// Returns whether the `worst` of several servers has nine in ten of the failures, so that the
/// release is not their cause.
fn is_caused_by_one_server(
    history: &RequestHistory,
    from: u64,
    worst: RequestCount,
    servers: usize,
) -> bool {
    let all: RequestCount = history.totals(from).map(|(_, count)| count).sum();
    servers > 1 && worst.failed >= all.failed - all.failed / 10
}

fn quote(description: &str) -> String {
    text::shorten(description.lines().next().unwrap_or_default(), QUOTE_BYTES_MAX)
}
