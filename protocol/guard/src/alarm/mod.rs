//! An alarm is the verdict on what is in service, during a rollout or long after it. [`Service`]
//! gives that verdict, and [`cause`] finds out why.

pub mod cause;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::Deployment;
use crate::request_counts::RequestCount;
use crate::requests::comparison::to_periods;
use crate::requests::history::{RequestHistory, Second};
use crate::requests::sequential_test::{Certainty, ComparisonBaseline, assess};
use crate::requests::symptom::Symptom;
use crate::routes::history::MissingRoute;
use crate::routes::judgment::{BrokenRoute, RouteComparison};
use crate::verdict::{Blame, Evidence, Verdict};
use baton_base::id::NodeId;
use baton_base::mutant::{self, Mutant};

/// How long after the end of a rollout a rise in errors is attributed to that rollout.
pub const BLAME_WINDOW_SECS: u64 = 1_800;

/// Share of hanging requests that raises an alarm regardless of the earlier share. It is high
/// because clients abandon many requests to a service with long polling.
const HANGING_SHARE: f64 = 0.75;

/// Fixed baseline of 10 % failures. Twice this share, 20 %, raises `AlarmKind::ManyErrors`
/// regardless of the earlier share.
const TOLERABLE_BASELINE: RequestCount = RequestCount::new(900_000, 100_000);

/// How many of the latest seconds with requests are judged. An alarm ends at most this long after
/// its cause.
const JUDGED_PERIODS: usize = 60;

/// Kind of trouble that the users of a service have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum AlarmKind {
    /// Most servers fail their probe, and stay in the balancer.
    SharedFailure,
    /// The service crashes again and again.
    CrashLoop,
    /// Clearly more requests fail than before the last rollout.
    ErrorRise,
    /// A large share of the requests fails, in the group or on one server.
    ManyErrors,
}

impl AlarmKind {
    /// Returns the alarm that a failed verdict raises.
    pub fn of(blame: Blame, evidence: &Evidence) -> Self {
        match (blame, evidence) {
            (_, Evidence::Crashes { .. }) => Self::CrashLoop,
            (Blame::Both, _) => Self::SharedFailure,
            (Blame::Candidate, _) => Self::ErrorRise,
            (Blame::Baseline | Blame::Unclear, _) => Self::ManyErrors,
        }
    }
}

/// What the leader sees of the requests to a group.
#[derive(Clone, Copy, Debug)]
pub struct Service<'a> {
    pub now: Second,
    pub history: &'a RequestHistory,
    /// First second that counts: after the last shared failure.
    pub from_second: Second,
    pub running: &'a BTreeMap<NodeId, Deployment>,
    pub stable: Option<Deployment>,
    pub is_rolling_out: bool,
    pub last_change: Option<LastChange>,
    /// The alarms that are on.
    pub raised: &'a [AlarmKind],
}

/// The last completed rollout that has replaced the release or the settings.
#[derive(Clone, Copy, Debug)]
pub struct LastChange {
    pub baseline: Option<Deployment>,
    /// The requests before it, if it is recent enough to be blamed for a rise of errors.
    pub requests_before: Option<RequestCount>,
    pub is_rollback: bool,
    pub redirects_are_intended: bool,
}

type Failure = (Blame, Evidence);

impl Service<'_> {
    /// A failure with [`Blame::Candidate`] has begun with the last change.
    pub fn verdict(self) -> Verdict {
        let is_on = !mutant::active(Mutant::AlarmLeftOut);
        let failure = (self.errors().filter(|_| is_on))
            .or_else(|| self.symptoms())
            .or_else(|| self.broken_route().filter(|_| is_on))
            .or_else(|| self.missing_route());
        failure.map_or(Verdict::Pass, |(blame, evidence)| Verdict::Fail(blame, evidence))
    }

    fn errors(self) -> Option<Failure> {
        let Self { history, from_second, running, .. } = self;
        let runs = |node, deployment| running.get(&node) == Some(&deployment);
        let (worst @ (node, deployment), worst_count) = history
            .totals(from_second)
            .filter(|((node, deployment), it)| it.failed > 0 && runs(*node, *deployment))
            .max_by_key(|(_, it)| it.failed)?;
        // One of several servers has 90 % of the failures, so the release is not their cause.
        let is_one_server = |history: &RequestHistory, server_count: usize| {
            let total: RequestCount = history.totals(from_second).map(|(_, count)| count).sum();
            server_count > 1 && worst_count.failed >= total.failed - total.failed / 10
        };
        let series = history.series(from_second, runs);
        if let Some(before) = self.requests_before()
            && let Some(judged) = self.judge(AlarmKind::ErrorRise, series.values().copied(), before)
            && !is_one_server(history, running.len())
        {
            return Some((Blame::Candidate, Evidence::ErrorRise { judged, before, symptom: None }));
        }
        let kind = AlarmKind::ManyErrors;
        let (judged, counted_on) = match self.judge(kind, series.into_values(), TOLERABLE_BASELINE)
        {
            Some(judged) => (judged, None),
            None => {
                let seconds = history.seconds(worst, from_second).map(|(_, it)| it);
                (self.judge(kind, seconds, TOLERABLE_BASELINE)?, Some(node))
            }
        };
        let server_count = running.values().filter(|it| **it == deployment).count();
        let only_server = is_one_server(&history.filtered(|_, it| it == deployment), server_count)
            .then_some(node);
        Some((
            Blame::Unclear,
            Evidence::ErrorRate { judged, counted_on, only_server, symptom: None },
        ))
    }

    /// Fails if most requests show a symptom that was rare before the last change, or if most
    /// requests hang.
    fn symptoms(self) -> Option<Failure> {
        let (history, stable) = (self.history, self.stable?);
        let from_second = self.now.saturating_sub(JUDGED_PERIODS as u64);
        let recent_requests = |symptom: Symptom| {
            history.total_after_warmup((stable, 0), symptom.warmup_seconds(), from_second)
        };
        let judge = |kind, symptom, baseline| {
            let history = history.with_symptom_as_failure(symptom, (stable, 0));
            self.judge(
                kind,
                history.series(from_second, |_, it| it == stable).into_values(),
                baseline,
            )
        };
        let rise = |symptom: Symptom| {
            let (change, requests_before) = (self.last_change?, self.requests_before()?);
            let is_relevant = match symptom {
                // The history forgets the previous release, and the alarm must outlast that.
                Symptom::Refused => {
                    history.has_lost_users((stable, from_second), change.baseline?)
                        || self.raised.contains(&AlarmKind::ErrorRise)
                }
                Symptom::Redirected => !change.redirects_are_intended,
                Symptom::Unanswered | Symptom::Slow => true,
            };
            (is_relevant && symptom.dominates(recent_requests(symptom), requests_before))
                .then_some(())?;
            let before = symptom.as_failures(requests_before);
            let judged = judge(AlarmKind::ErrorRise, symptom, before)?;
            Some((Blame::Candidate, Evidence::ErrorRise { judged, before, symptom: Some(symptom) }))
        };
        Symptom::ALL.into_iter().find_map(rise).or_else(|| {
            let hang = Symptom::Unanswered;
            let judged = (hang.share(recent_requests(hang)) > HANGING_SHARE)
                .then(|| judge(AlarmKind::ManyErrors, hang, TOLERABLE_BASELINE))??;
            let (counted_on, only_server, symptom) = (None, None, Some(hang));
            Some((Blame::Unclear, Evidence::ErrorRate { judged, counted_on, only_server, symptom }))
        })
    }

    /// Finds a route that used to work, and fails every request.
    fn broken_route(self) -> Option<Failure> {
        let Self { history, from_second, .. } = self;
        let comparison =
            RouteComparison { history, candidate: self.stable?, previous: None, from_second };
        let is_ongoing = |route: &BrokenRoute, certainty_min| {
            route.certainty >= certainty_min && self.now < route.last_failure.0 + BLAME_WINDOW_SECS
        };
        let broken_by_change = self.last_change.and_then(|change| {
            RouteComparison { previous: change.baseline, ..comparison }.worst(|route| {
                route.has_never_worked()
                    || (change.requests_before.is_some() && is_ongoing(route, Certainty::Suspect))
            })
        });
        let (blame, route) = broken_by_change.map(|it| (Blame::Candidate, it)).or_else(|| {
            let route =
                comparison.worst(|it| it.has_never_worked() || is_ongoing(it, Certainty::Worse));
            Some((Blame::Unclear, route?))
        })?;
        Some((blame, Evidence::ServedRoute(route)))
    }

    /// Finds a route that the release only answers with 404 or 405. A rollback is meant to take the
    /// routes of the newer release away.
    fn missing_route(self) -> Option<Failure> {
        self.last_change.filter(|it| !it.is_rollback && !self.is_rolling_out)?;
        let MissingRoute { route, count, status, .. } = (self.history.routes.missing(self.stable?))
            .filter(|it| self.now < it.last_at + BLAME_WINDOW_SECS)
            .max_by_key(|it| it.count)?;
        Some((Blame::Candidate, Evidence::MissingRoute { route: route.to_owned(), count, status }))
    }

    fn requests_before(self) -> Option<RequestCount> {
        self.last_change?.requests_before
    }

    /// Returns the requests among the latest of `seconds` that are worse than `baseline`. Keeping
    /// an alarm on takes less certainty than raising it, so that the alarm does not flap.
    fn judge(
        self,
        kind: AlarmKind,
        seconds: impl Iterator<Item = RequestCount>,
        baseline: RequestCount,
    ) -> Option<RequestCount> {
        let periods = to_periods(seconds);
        let assessment =
            assess(periods.rchunks(JUDGED_PERIODS).next()?, ComparisonBaseline::Earlier(baseline));
        let needed =
            if self.raised.contains(&kind) { Certainty::Suspect } else { Certainty::Worse };
        (assessment.certainty >= needed).then_some(assessment.judged)
    }
}
