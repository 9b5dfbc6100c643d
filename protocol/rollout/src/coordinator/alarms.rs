//! Alarms: trouble that the users of a service have, in a rollout or long after it.

use std::collections::BTreeMap;

use super::errors::comparison::periods_of;
use super::errors::history::{REPLACED_SETTINGS, RequestHistory, second};
use super::errors::statistics::{Assessment, Certainty, Measure, assess};
use super::errors::symptom::Symptom;
use super::evidence::Evidence;
use super::routes::judgment::{BrokenRoute, RouteComparison};
use crate::agent::requests::RequestCount;
use crate::fleet::Fleet;
use crate::fleet::group::Group;
use crate::fleet::health::{AlarmKind, BLAMED_FOR, CRASH_COUNTS_FOR, CRASHES_MAX, HealthRecord};
use crate::fleet::rollout::Rollout;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, LogIndex, NodeId, ReleaseId};
use baton_base::mutant::{self, Mutant};
use baton_base::text;
use baton_base::time::{Instant, UnixTime};

/// Share of the requests that must hang for an alarm, whatever it was before. Clients give many up on a service with long polling.
const HANGING_SHARE: f64 = 0.75;
/// Measure of a service that is well whatever it was before. Twice this share is many errors: 20 %.
const TOLERABLE: RequestCount = RequestCount::new(900_000, 100_000);
/// Number of the latest seconds with requests that are judged. An alarm ends that long after its cause at most.
const PERIODS: usize = 60;
/// Maximum bytes of a service's own words in a finding.
const QUOTE_BYTES_MAX: usize = 200;

/// Inputs of one look at a group's service.
#[derive(Clone, Copy, Debug)]
pub(super) struct Checkup<'a> {
    pub(super) now: Instant,
    pub(super) wall: UnixTime,
    pub(super) fleet: &'a Fleet,
    pub(super) evidence: &'a Evidence,
    pub(super) name: &'a GroupName,
    pub(super) group: &'a Group,
}

impl Checkup<'_> {
    /// Returns the health of the service, if the log has another.
    pub(super) fn news(self) -> Option<HealthRecord> {
        let (health, mut crashes, mut running) =
            (&self.group.health, BTreeMap::new(), BTreeMap::new());
        for (node, report) in
            self.evidence.fresh_of(self.now, self.fleet, self.group.members.keys().copied())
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
                .filter(|it| health.unrecorded(node, report.incarnation, it) > 0);
            if let Some(new) = new.filter(|_| crashes.len() < CRASHES_MAX) {
                crashes.insert(node, (report.incarnation, new.clone()));
            }
        }
        // In a shared failure, the errors are no news.
        let users = self.shared_failure().or_else(|| {
            let (kind, finding) = self.errors(&running).or_else(|| self.symptoms())?;
            let routes = &self.evidence.requests(self.name)?.routes;
            Some((kind, finding + &routes.most_failing(second(self.now), None)))
        });
        let users = users.or_else(|| self.broken_route());
        let alarms = users.into_iter().chain(self.crash_loop(&running)).collect_map();
        let is_news = !crashes.is_empty() || !alarms.keys().eq(health.alarms.keys());
        is_news.then(|| HealthRecord { group: self.name.clone(), alarms, crashes })
    }

    fn shared_failure(self) -> Option<(AlarmKind, String)> {
        let outage = self.evidence.outage(self.name).filter(|it| it.is_shared)?;
        let node = *outage.running.first()?;
        let why = quote(&self.evidence.service_complaint(self.now, self.fleet, self.name, node));
        let finding = format!(
            "most servers fail their probe, so baton keeps them in the balancer ({} is {why})",
            self.fleet.called(node)
        );
        Some((AlarmKind::SharedFailure, finding))
    }

    fn crash_loop(self, running: &BTreeMap<NodeId, ReleaseId>) -> Option<(AlarmKind, String)> {
        let releases = running.values().copied().collect_set();
        let found = releases.into_iter().find_map(|release| {
            // A person who restarts the service has usually removed the cause.
            let started = self.group.rollouts.iter().rfind(|it| it.release == release);
            self.group.crash_loop(
                release,
                started.map_or(LogIndex::default(), Rollout::attempt_began),
                self.wall,
            )
        })?;
        let finding = format!(
            "{} has crashed {} times within {} minutes, last on {} ({})",
            self.fleet.version_of(found.last.report.release),
            found.count,
            CRASH_COUNTS_FOR / 60,
            self.fleet.called(found.last.node),
            quote(&found.last.report.reason)
        );
        Some((AlarmKind::CrashLoop, finding))
    }

    fn errors(self, running: &BTreeMap<NodeId, ReleaseId>) -> Option<(AlarmKind, String)> {
        let is_on = !self.group.policy.error_guard_off && !mutant::active(Mutant::AlarmLeftOut);
        let history = self.evidence.requests(self.name).filter(|_| is_on)?;
        let from = self
            .evidence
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
            && !is_one_server(history, from, count, running.len())
        {
            let change = self.change(rollout);
            let finding =
                format!("{} requests have failed with {change}, and {before} before", found.tried);
            return Some((AlarmKind::ErrorRise, finding));
        }
        let kind = AlarmKind::ManyErrors;
        if let Some(found) = self.judge(kind, all.into_values(), TOLERABLE) {
            return Some((kind, format!("{} requests have failed", found.tried)));
        }
        let found = self.judge(kind, history.seconds(worst, from).map(|(_, it)| it), TOLERABLE)?;
        Some((
            kind,
            format!("{} requests have failed on {}", found.tried, self.fleet.called(worst.0)),
        ))
    }

    /// Finds that most requests go wrong in a way that they did not before the last change, or that most hang.
    fn symptoms(self) -> Option<(AlarmKind, String)> {
        let history =
            self.evidence.requests(self.name).filter(|_| !self.group.policy.error_guard_off)?;
        let (release, from) = (self.group.stable?, second(self.now).saturating_sub(PERIODS as u64));
        let recent = |symptom: Symptom| history.warm((release, 0), symptom.excused_for(), from);
        let judge = |kind, symptom: Symptom, usual| {
            let series = history.by(symptom, (release, 0)).series(from, |_, it| it == release);
            self.judge(kind, series.into_values(), usual)
        };
        let rise = |symptom: Symptom| {
            let (rollout, before) = self.suspect_rollout()?;
            let counts = match symptom {
                // The history forgets the previous release, and the alarm must outlast that.
                Symptom::Refused => {
                    history.has_lost_users((release, from), rollout.previous?)
                        || self.is_on(AlarmKind::ErrorRise)
                }
                Symptom::Redirected => !rollout.findings.redirects_are_meant,
                Symptom::Unanswered | Symptom::Slow => true,
            };
            (counts && symptom.prevails(recent(symptom), before)).then_some(())?;
            let before = symptom.as_failures(before);
            let found = judge(AlarmKind::ErrorRise, symptom, before)?;
            let (change, words) = (self.change(rollout), symptom.in_words());
            let finding = format!(
                "{} requests have failed with {change}, and {before} before, counting {words}",
                found.tried
            );
            Some((AlarmKind::ErrorRise, finding))
        };
        Symptom::ALL.into_iter().find_map(rise).or_else(|| {
            let (kind, hang) = (AlarmKind::ManyErrors, Symptom::Unanswered);
            let found = (hang.share(recent(hang)) > HANGING_SHARE)
                .then(|| judge(kind, hang, TOLERABLE))??;
            Some((
                kind,
                format!("{} requests have failed, counting {}", found.tried, hang.in_words()),
            ))
        })
    }

    /// Finds a route that has worked, and now only fails. That is a rise if it has begun with the last change, or soon after it.
    fn broken_route(self) -> Option<(AlarmKind, String)> {
        let history = self.evidence.requests(self.name).filter(|_| {
            !self.group.policy.error_guard_off && !mutant::active(Mutant::AlarmLeftOut)
        })?;
        let from = self
            .evidence
            .outage(self.name)
            .and_then(|outage| outage.shared_at)
            .map_or(0, |at| second(at) + 2);
        let comparison =
            RouteComparison { history, release: self.group.stable?, previous: None, from };
        let lasts = |broken: &BrokenRoute, least| {
            broken.case.certainty >= least && second(self.now) < broken.last.0 + BLAMED_FOR
        };
        let rise = self.group.last_change().and_then(|rollout| {
            let previous =
                if rollout.is_of_settings() { Some(REPLACED_SETTINGS) } else { rollout.previous };
            let is_recent = self.suspect_rollout().is_some();
            RouteComparison { previous, ..comparison }.worst(|broken| {
                broken.has_never_worked() || (is_recent && lasts(broken, Certainty::Suspect))
            })
        });
        let kind = if rise.is_some() { AlarmKind::ErrorRise } else { AlarmKind::ManyErrors };
        let broken = rise.or_else(|| {
            comparison.worst(|broken| broken.has_never_worked() || lasts(broken, Certainty::Worse))
        })?;
        Some((kind, broken.in_words(&self.fleet.version_of(comparison.release), None)))
    }

    /// Returns words for what a rollout has brought.
    fn change(self, rollout: &Rollout) -> String {
        let version = self.fleet.version_of(rollout.release);
        match &rollout.settings {
            Some(step) if rollout.restart => format!("the new {}", step.names),
            Some(step) => format!("{version} and the new {}", step.names),
            None => version,
        }
    }

    /// Returns the last change of the release or the settings, and the requests before it, if a rise would be put down to it.
    fn suspect_rollout(&self) -> Option<(&Rollout, RequestCount)> {
        let rollout = self.group.last_change()?;
        let is_recent =
            self.wall.0.abs_diff(rollout.ended_at?.0) < BLAMED_FOR && self.group.active().is_none();
        let errors =
            rollout.findings.errors.filter(|_| is_recent || self.is_on(AlarmKind::ErrorRise))?;
        Some((rollout, errors.before + errors.previous))
    }

    /// Judges the latest of these seconds. Less certainty keeps an alarm on than raises it, so that it does not come and go.
    fn judge(
        self,
        kind: AlarmKind,
        seconds: impl Iterator<Item = RequestCount>,
        usual: RequestCount,
    ) -> Option<Assessment> {
        let periods = periods_of(seconds);
        let found = assess(periods.rchunks(PERIODS).next()?, Measure::Earlier(usual));
        (found.certainty >= if self.is_on(kind) { Certainty::Suspect } else { Certainty::Worse })
            .then_some(found)
    }

    fn is_on(self, kind: AlarmKind) -> bool {
        self.group.health.alarms.contains_key(&kind)
    }
}

/// Returns whether the `worst` of several servers has nine in ten of the failures, so that the release is not their cause.
fn is_one_server(history: &RequestHistory, from: u64, worst: RequestCount, servers: usize) -> bool {
    let all: RequestCount = history.totals(from).map(|(_, count)| count).sum();
    servers > 1 && worst.failed >= all.failed - all.failed / 10
}

fn quote(words: &str) -> String {
    text::shorten(words.lines().next().unwrap_or_default(), QUOTE_BYTES_MAX)
}
