//! Alarms: trouble that the users of a service have, in a rollout or long after it.

use std::collections::{BTreeMap, BTreeSet};

use super::errors::comparison::periods_of;
use super::errors::history::{RequestHistory, second};
use super::errors::statistics::{Assessment, Certainty, Measure, assess};
use super::evidence::Evidence;
use crate::agent::requests::RequestCount;
use crate::fleet::Fleet;
use crate::fleet::group::Group;
use crate::fleet::health::{AlarmKind, CRASH_COUNTS_FOR, CRASHES_MAX, HealthRecord};
use crate::fleet::rollout::{Rollout, RolloutPhase};
use crate::id::{GroupName, LogIndex, NodeId, ReleaseId};
use crate::mutant::{self, Mutant};
use crate::text;
use crate::time::{Instant, UnixTime};

/// Seconds after the end of a rollout in which a rise of errors is put down to its release.
const BLAMED_FOR: u64 = 1_800;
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
        let users = self
            .shared_failure()
            .or_else(|| self.errors(&running))
            .or_else(|| self.vanished(&running));
        let alarms: BTreeMap<_, _> = users.into_iter().chain(self.crash_loop(&running)).collect();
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
        let releases: BTreeSet<_> = running.values().copied().collect();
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
            let version = self.fleet.version_of(rollout.release);
            return Some((
                AlarmKind::ErrorRise,
                format!(
                    "{} requests have failed with {version}, and {before} before its rollout",
                    found.tried
                ),
            ));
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

    /// Finds that the release in service refuses most requests, which its predecessor did not.
    fn vanished(self, running: &BTreeMap<NodeId, ReleaseId>) -> Option<(AlarmKind, String)> {
        let history =
            self.evidence.requests(self.name).filter(|_| !self.group.policy.error_guard_off)?;
        let (rollout, before) = self.suspect_rollout()?;
        let from = second(self.now).saturating_sub(PERIODS as u64);
        let all = history
            .series(from, |node, it| it == rollout.release && running.get(&node) == Some(&it));
        all.values().copied().sum::<RequestCount>().has_vanished(before).then_some(())?;
        // The history forgets the previous release, and the alarm must outlast that.
        let has_lost_users = history.has_lost_users((rollout.release, from), rollout.previous?);
        (has_lost_users || self.is_on(AlarmKind::ErrorRise)).then_some(())?;
        let found =
            self.judge(AlarmKind::ErrorRise, all.values().map(|it| it.strict()), before.strict())?;
        let version = self.fleet.version_of(rollout.release);
        let finding = format!(
            "{} requests have got answers such as 403 and 404 with {version}, and {} before its rollout",
            found.tried,
            before.strict()
        );
        Some((AlarmKind::ErrorRise, finding))
    }

    /// Returns the rollout that has brought the release in service, and the requests before it, if a rise would be put down to it.
    fn suspect_rollout(&self) -> Option<(&Rollout, RequestCount)> {
        let rollout =
            self.group.rollouts.iter().rfind(|it| {
                it.phase == RolloutPhase::Done && it.previous.is_some() && !it.restart
            })?;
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
