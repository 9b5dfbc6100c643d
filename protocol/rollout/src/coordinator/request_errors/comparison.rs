//! Compares the failed requests of a new release with those of the previous release.
//!
//! While both releases have traffic, they are compared second by second. Afterwards, the new
//! release is compared with a baseline of earlier requests. A single bad server does not decide the
//! result.

use std::collections::BTreeSet;

use super::baseline::{baseline_requests, recovery_second};
use super::exact_test;
use super::history::{RequestHistory, RequestSeries, Second};
use super::hold::DOUBT_HOLD_SECONDS;
use super::statistics::{
    Assessment, Certainty, ComparisonBaseline, RequestPeriod, assess, has_enough_requests,
    is_material_difference,
};
use super::symptom::Symptom;
use crate::agent::request_counts::RequestCount;
use crate::coordinator::routes::judgment::{
    BrokenRoute, ControlResult, RouteComparison, StreakAssessment,
};
use baton_base::collect::CollectTree as _;
use baton_base::id::{NodeId, ReleaseId};
use baton_base::mutant::{self, Mutant};

/// Windows at the end of the previous release's traffic, in seconds, that show whether an outage
/// had already begun. The short window detects a large outage, and the long window a small one.
const OUTAGE_WINDOWS: [usize; 2] = [5, 30];

/// A symptom must still show in this many of a release's last seconds.
const CURRENT_SECONDS: u64 = 5;
/// A symptom must dominate in this many of a release's last seconds.
const RECENT_SECONDS: u64 = 60;

/// Below this number of requests, no test can tell whether a server is an outlier.
const FEW_REQUESTS: u64 = 100;

/// Score at which failures count as ended, if the previous release has no traffic left to compare
/// with.
const RECOVERY_SCORE_MIN: f64 = 5.0;

/// Number of open connections that is normal for any release.
const LINGERING_MAX: u64 = 4;

/// Inputs of a comparison between two releases of a group.
#[derive(Clone, Copy, Debug)]
pub struct ReleaseComparison<'a> {
    pub history: &'a RequestHistory,
    /// Release that is judged.
    pub release: ReleaseId,
    /// Release that it replaces.
    pub previous: ReleaseId,
    /// Requests before the rollout.
    pub before: RequestCount,
    /// First second that counts.
    pub from: Second,
    /// Whether a visit has found a legitimate reason for the release to respond with more
    /// redirects.
    pub redirects_are_intended: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct ComparisonResult {
    /// Result for the time in which both releases had traffic.
    pub concurrent: Assessment,
    /// Result for the time since the previous release lost its traffic.
    pub alone: Assessment,
    /// Whether a release that fails every request would have been noticed.
    pub has_enough_requests: bool,
    /// Symptom that counts as a failure in these results.
    pub symptom: Option<Symptom>,
    /// Result for the worst single route, or for the real site.
    pub worst_route: StreakAssessment,
    /// Whether unusually many requests wait for the release.
    pub has_stalled_requests: bool,
}

impl ComparisonResult {
    /// Returns the worst of the results.
    pub fn certainty(self) -> Certainty {
        self.concurrent.certainty.max(self.alone.certainty).max(self.worst_route.certainty)
    }

    /// Whether the new release has failed clearly more requests while the previous release was
    /// serving at the same time.
    ///
    /// If a suspicion has `expired`, it is enough that the previous release has served every
    /// request and the new one none.
    pub fn is_proven(self, expired: bool) -> bool {
        let Assessment { certainty, tried, baseline: measure, .. } = self.concurrent;
        let is_clear_cut =
            tried.served == 0 && tried.failed > 2 && measure.failed == 0 && measure.served > 2;
        let needed = if expired { Certainty::Suspect } else { Certainty::Worse };
        certainty == Certainty::Worse
            || (certainty >= needed && is_clear_cut)
            || (self.worst_route.certainty >= needed
                && self.worst_route.control == ControlResult::Works)
    }
}

impl ReleaseComparison<'_> {
    pub fn run(self) -> ComparisonResult {
        let mut result = self.compare_failures();
        let (new, old) = (self.total(self.release, self.from), self.total(self.previous, 0));
        let beside = self.total(self.previous, self.from);
        for symptom in Symptom::ALL {
            let other = (result.certainty() < Certainty::Worse)
                .then(|| self.compare_symptom(symptom, [new, beside]));
            if let Some(other) = other.flatten().filter(|it| it.certainty() > result.certainty()) {
                result = ComparisonResult { symptom: Some(symptom), ..other };
            }
        }
        // Long-lived streams move from a drained server to the previous release, and later move
        // back.
        let most = new.total().max(old.details.lingering.saturating_mul(4)).max(LINGERING_MAX);
        let stalled = self.history.stalls.unusual_count(self.release, self.from);
        ComparisonResult {
            has_stalled_requests: stalled.map_or(new.details.lingering > most, |count| count > 0),
            ..result
        }
    }

    /// Returns the worst route that speaks against the release at `now`. A mere doubt expires if
    /// nobody requests its route again.
    pub fn worst_route(self, now: Second) -> Option<BrokenRoute> {
        let Self { history, release, previous, from, .. } = self;
        RouteComparison { history, release, previous: Some(previous), from }.worst(|broken| {
            broken.assessment.certainty > Certainty::Doubtful
                || now < broken.last_failure.0 + DOUBT_HOLD_SECONDS
        })
    }

    fn total(self, release: ReleaseId, from: Second) -> RequestCount {
        self.history.total_after_warmup((release, from), 0, from)
    }

    /// Compares the releases with `symptom` counted as a failure, if the symptom dominates. The
    /// counts are those of the new and the previous release since `self.from`.
    fn compare_symptom(
        self,
        symptom: Symptom,
        [new, beside]: [RequestCount; 2],
    ) -> Option<ComparisonResult> {
        let (history, since) = (self.history, (self.release, self.from));
        let (usual, last) = (self.before + beside, history.last_second(self.release)?);
        let counts = match symptom {
            Symptom::Refused => !mutant::active(Mutant::RefusalsIgnored),
            Symptom::Redirected => !self.redirects_are_intended,
            // HAProxy counts long polls as unanswered while their number grows. The same happened
            // on the previous release during the drain.
            Symptom::Unanswered => {
                new.details.unanswered / 2 >= beside.details.unanswered
                    && !mutant::active(Mutant::HangsIgnored)
            }
            Symptom::Slow => true,
        };
        let last_seconds = |excused, seconds| {
            history.total_after_warmup(since, excused, (last + 1).saturating_sub(seconds))
        };
        let (present, recent) = (last_seconds(0, CURRENT_SECONDS), last_seconds(0, RECENT_SECONDS));
        // On a quiet site, the last seconds may have no request.
        let latest = if symptom.as_failures(present).total() > 0 { present } else { recent };
        if !counts
            || !symptom.dominates(if symptom.warmup_seconds() > 0 { latest } else { recent }, usual)
            || (symptom == Symptom::Refused && !history.has_lost_users(since, self.previous))
        {
            return None;
        }
        let before = symptom.as_failures(self.before);
        let mut result = ReleaseComparison {
            history: &history.with_symptom_as_failure(symptom, since),
            before,
            ..self
        }
        .compare_failures();
        if symptom.warmup_seconds() > 0 {
            if !symptom.dominates(last_seconds(symptom.warmup_seconds(), RECENT_SECONDS), usual) {
                result = ComparisonResult::default();
            }
            if result.certainty() == Certainty::Alike {
                let (tried, measure) = (symptom.as_failures(latest), symptom.as_failures(usual));
                result.alone = Assessment {
                    certainty: Certainty::Doubtful,
                    tried,
                    baseline: measure,
                    has_ended: false,
                };
            }
        }
        Some(result)
    }

    fn compare_failures(self) -> ComparisonResult {
        let old = self.history.series(0, |_, release| release == self.previous);
        let tried = self
            .history
            .totals(self.from)
            .filter(|((_, it), count)| *it == self.release && count.total() > 0);
        let mut tried: Vec<_> = tried.map(|((node, _), count)| (count, node)).collect();
        let nodes =
            |tried: &[(RequestCount, NodeId)]| tried.iter().map(|(_, node)| *node).collect_set();
        let all = self.compare_on_servers(&nodes(&tried), &old);
        if all.certainty() == Certainty::Alike {
            return all;
        }
        tried.retain(|(count, node)| !self.was_already_failing(*node, *count, &old));
        let mut result = ComparisonResult {
            has_enough_requests: all.has_enough_requests,
            ..self.compare_on_servers(&nodes(&tried), &old)
        };
        if tried.len() > 1 {
            // A bad release fails on every server. If the others do well without the worst one,
            // that server is the cause.
            tried.sort_by_key(|(count, _)| count.failed);
            tried.pop();
            let rest = self.compare_on_servers(&nodes(&tried), &old);
            for (result, rest) in
                [(&mut result.concurrent, rest.concurrent), (&mut result.alone, rest.alone)]
            {
                let of_one = if result.has_ended { Certainty::Alike } else { Certainty::Suspect };
                result.certainty = result.certainty.min(rest.certainty.max(of_one));
            }
        }
        result
    }

    /// Judges the release by its requests on these servers.
    fn compare_on_servers(self, nodes: &BTreeSet<NodeId>, old: &RequestSeries) -> ComparisonResult {
        let mut new = self
            .history
            .series(self.from, |node, release| release == self.release && nodes.contains(&node));
        let all = unanswered_as_served(new.values().copied().sum());
        let mut alone = new.split_off(&old.keys().next_back().map_or(0, |last| last + 1));
        // Failures that have ended on all servers were an outage.
        let alone =
            to_periods(alone.split_off(&recovery_second(&alone, RECOVERY_SCORE_MIN)).into_values());
        let first = new.keys().next().copied().unwrap_or(Second::MAX);
        old.range(first..).for_each(|(second, _)| _ = new.entry(*second).or_default());
        let beside = paired_periods(new.into_iter(), |second, _| {
            let others = old.get(&second).copied().unwrap_or_default();
            match mutant::active(Mutant::SharedErrorsBlamed) {
                true => RequestCount::new(others.total(), 0),
                false => others,
            }
        });
        let at_the_end = OUTAGE_WINDOWS.into_iter().find_map(|seconds| {
            let result = assess(
                &to_periods(old.values().rev().take(seconds).rev().copied()),
                ComparisonBaseline::Earlier(self.before),
            );
            (result.certainty >= Certainty::Suspect && !result.has_ended).then_some(result.tried)
        });
        // A leader that was elected just before the rollout has seen no earlier requests.
        let lately = if alone.is_empty() { self.before } else { baseline_requests(old) };
        let usual = match at_the_end {
            Some(outage) => outage,
            _ if lately.total() > self.before.total() => lately,
            _ => self.before,
        };
        let worse = |periods: &[RequestPeriod], measure| {
            let (of_many, of_few) = (assess(periods, measure), exact_test::assess(periods, usual));
            if of_few.certainty > of_many.certainty { of_few } else { of_many }
        };
        let earlier = ComparisonBaseline::Earlier(usual);
        let mut result = ComparisonResult {
            concurrent: worse(&beside, ComparisonBaseline::Others),
            alone: worse(&alone, earlier),
            has_enough_requests: has_enough_requests(&beside, ComparisonBaseline::Others)
                || has_enough_requests(&alone, earlier),
            ..ComparisonResult::default()
        };
        // No further request can settle a suspicion from the time with the previous release.
        if !alone.is_empty() && result.concurrent.certainty < Certainty::Worse {
            result.concurrent.certainty = result.concurrent.certainty.min(Certainty::Doubtful);
        }
        // A release that has not served anyone has proved nothing, also if others fail meanwhile.
        if all.served == 0 && all.failed > 0 && self.before.failure_rate() <= 0.25 {
            let certainty = if all.failed > 2 { Certainty::Suspect } else { Certainty::Doubtful };
            if certainty > result.certainty() {
                result.alone =
                    Assessment { certainty, tried: all, baseline: self.before, has_ended: false };
            }
        }
        result
    }

    /// Whether a server was already an outlier on the previous release, and has not become much
    /// worse.
    fn was_already_failing(self, node: NodeId, now: RequestCount, old: &RequestSeries) -> bool {
        let own = self.history.seconds((node, self.previous), 0);
        let others =
            |second, own| old.get(&second).and_then(|all| all.checked_sub(own)).unwrap_or_default();
        let periods = paired_periods(own, others);
        let past = assess(&periods, ComparisonBaseline::Others);
        let own_now = || self.history.seconds((node, self.release), self.from).map(|(_, it)| it);
        let since = assess(&to_periods(own_now()), ComparisonBaseline::Earlier(past.tried));
        // On a quiet site, a few failures are all that a bad server can show.
        let all: RequestCount =
            self.history.seconds((node, self.previous), 0).map(|(_, it)| it).sum();
        let rest = old.values().copied().sum::<RequestCount>().checked_sub(all).unwrap_or_default();
        let stands_out = is_material_difference(all, rest) && all.total() < FEW_REQUESTS;
        let may_be = || {
            assess(&to_periods(own_now()), ComparisonBaseline::Earlier(all)).certainty
                < Certainty::Suspect
        };
        now.failed > 0
            && ((past.certainty == Certainty::Worse && since.certainty < Certainty::Worse)
                || ((stands_out || past.certainty >= Certainty::Suspect) && may_be()))
    }
}

/// Reduces a count to served and failed requests, with unanswered ones as served. Without them, the
/// usual failures would be a large share on a cold instance.
fn unanswered_as_served(count: RequestCount) -> RequestCount {
    RequestCount::new(count.served.saturating_add(count.details.unanswered), count.failed)
}

/// Returns a period for each second with requests.
pub fn to_periods(seconds: impl Iterator<Item = RequestCount>) -> Vec<RequestPeriod> {
    seconds
        .map(unanswered_as_served)
        .filter(|it| it.total() > 0)
        .map(|tried| RequestPeriod { judged: tried, others: RequestCount::default() })
        .collect()
}

/// Merges seconds into the shortest periods that have requests on both sides. The last period may
/// have no `others` yet.
fn paired_periods(
    tried: impl Iterator<Item = (Second, RequestCount)>,
    others: impl Fn(Second, RequestCount) -> RequestCount,
) -> Vec<RequestPeriod> {
    let (mut periods, mut open) = (Vec::new(), RequestPeriod::default());
    for (second, count) in tried {
        open = RequestPeriod {
            judged: open.judged + unanswered_as_served(count),
            others: open.others + unanswered_as_served(others(second, count)),
        };
        if open.judged.total() > 0 && open.others.total() > 0 {
            periods.push(core::mem::take(&mut open));
        }
    }
    periods.extend((open.judged.total() > 0).then_some(open));
    periods
}
