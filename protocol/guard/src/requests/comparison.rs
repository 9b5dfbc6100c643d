//! Compares the failed requests of a new release with those of the previous release.
//!
//! While both releases have traffic, they are compared second by second. Afterwards, the new
//! release is compared with a baseline of earlier requests. A single bad server does not decide the
//! result. A symptom is a way of failing without a 5xx status, such as hanging.

use std::collections::BTreeSet;

use super::baseline::{baseline_requests, recovery_second};
use super::exact_test;
use super::history::{RequestHistory, RequestSeries, Second};
use super::hold::DOUBT_HOLD_SECONDS;
use super::sequential_test::{
    Assessment, Certainty, ComparisonBaseline, RequestPeriod, assess, has_enough_requests,
    is_material_difference,
};
use super::symptom::Symptom;
use crate::Deployment;
use crate::request_counts::RequestCount;
use crate::routes::judgment::{BrokenRoute, RouteComparison};
use crate::suspicion::{Analysis, Proof, Suspicion};
use crate::verdict::Evidence;
use baton_base::collect::CollectTree as _;
use baton_base::id::NodeId;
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

/// Failures that decide against a release if the previous one has had none. Two equal servers split
/// that many so unevenly once in a thousand times.
pub const CLEAN_CONTROL_FAILURES_MIN: u64 = 10;

/// Number of open connections that is normal for any release.
const LINGERING_MAX: u64 = 4;

/// Inputs of a comparison between two releases of a group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReleaseComparison<'a> {
    pub history: &'a RequestHistory,
    /// Deployment that is judged.
    pub candidate: Deployment,
    /// Deployment that it replaces.
    pub previous: Deployment,
    /// Requests before the rollout.
    pub requests_before: RequestCount,
    /// First second that counts.
    pub from_second: Second,
    /// Whether a visit has found a legitimate reason for the release to respond with more
    /// redirects.
    pub redirects_are_intended: bool,
}

/// The failure rates of both deployments.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Rates {
    /// In the time in which both had traffic.
    pub concurrent: Assessment,
    /// Since the previous one lost its traffic.
    pub alone: Assessment,
    has_enough_requests: bool,
    /// Symptom that counts as a failure.
    symptom: Option<Symptom>,
}

impl Rates {
    pub fn certainty(self) -> Certainty {
        self.concurrent.certainty.max(self.alone.certainty)
    }
}

impl ReleaseComparison<'_> {
    pub fn analyze(self) -> Analysis {
        let Rates { concurrent, alone, has_enough_requests, symptom } = self.rates();
        let (new_total, old_total) =
            (self.total(self.candidate, self.from_second), self.total(self.previous, 0));
        // If the previous deployment has never failed a request, no server is a bad one.
        let Assessment { judged, baseline, .. } = concurrent;
        let is_clear_cut = (judged.served == 0
            || (old_total.failed == 0 && judged.failed >= CLEAN_CONTROL_FAILURES_MIN))
            && judged.failed > 2
            && baseline.failed == 0
            && baseline.served > 2;
        let proof = if is_clear_cut { Proof::ClearCut } else { Proof::Concurrent };
        let suspicions = [(alone, Proof::None), (concurrent, proof)].map(|(it, proof)| {
            let (candidate, baseline, is_concurrent) =
                (it.judged, it.baseline, proof != Proof::None);
            let evidence = Evidence::Requests { candidate, baseline, is_concurrent, symptom };
            Suspicion { certainty: it.certainty, proof, evidence }
        });
        // Long-lived streams move from a drained server to the previous release, and later move
        // back.
        let lingering_max =
            new_total.total().max(old_total.details.lingering.saturating_mul(4)).max(LINGERING_MAX);
        let stalled = self.history.stalls.unusual_count(self.candidate, self.from_second);
        Analysis {
            suspicions: suspicions.into(),
            has_enough_requests,
            has_stalled_requests: stalled
                .map_or(new_total.details.lingering > lingering_max, |count| count > 0),
        }
    }

    pub(super) fn rates(self) -> Rates {
        let mut result = self.compare_failures();
        let new_total = self.total(self.candidate, self.from_second);
        let concurrent_old_total = self.total(self.previous, self.from_second);
        for symptom in Symptom::ALL {
            let symptom_result = (result.certainty() < Certainty::Worse)
                .then(|| self.compare_symptom(symptom, [new_total, concurrent_old_total]));
            if let Some(symptom_result) =
                symptom_result.flatten().filter(|it| it.certainty() > result.certainty())
            {
                result = Rates { symptom: Some(symptom), ..symptom_result };
            }
        }
        result
    }

    /// Returns the worst route that speaks against the release at `now`. A mere doubt expires if
    /// nobody requests its route again.
    pub fn worst_route(self, now: Second) -> Option<BrokenRoute> {
        let Self { history, candidate, previous, from_second: from, .. } = self;
        RouteComparison { history, candidate, previous: Some(previous), from_second: from }.worst(
            |broken| {
                broken.certainty > Certainty::Doubtful
                    || now < broken.last_failure.0 + DOUBT_HOLD_SECONDS
            },
        )
    }

    fn total(self, candidate: Deployment, from: Second) -> RequestCount {
        self.history.total_after_warmup((candidate, from), 0, from)
    }

    /// Compares the releases with `symptom` counted as a failure, if the symptom dominates. The
    /// counts are those of the new and the previous release since `from_second`.
    fn compare_symptom(
        self,
        symptom: Symptom,
        [new_total, concurrent_old_total]: [RequestCount; 2],
    ) -> Option<Rates> {
        let (history, since) = (self.history, (self.candidate, self.from_second));
        let (usual_requests, last_second) =
            (self.requests_before + concurrent_old_total, history.last_second(self.candidate)?);
        let is_relevant = match symptom {
            Symptom::Refused => !mutant::active(Mutant::RefusalsIgnored),
            Symptom::Redirected => !self.redirects_are_intended,
            // HAProxy counts long polls as unanswered while their number grows. The same happened
            // on the previous release during the drain.
            Symptom::Unanswered => {
                new_total.details.unanswered / 2 >= concurrent_old_total.details.unanswered
                    && !mutant::active(Mutant::HangsIgnored)
            }
            Symptom::Slow => true,
        };
        let last_seconds = |warmup_seconds, seconds| {
            history.total_after_warmup(
                since,
                warmup_seconds,
                (last_second + 1).saturating_sub(seconds),
            )
        };
        let (current_requests, recent_requests) =
            (last_seconds(0, CURRENT_SECONDS), last_seconds(0, RECENT_SECONDS));
        // On a quiet site, the last seconds may have no request.
        let latest = if symptom.as_failures(current_requests).total() > 0 {
            current_requests
        } else {
            recent_requests
        };
        if !is_relevant
            || !symptom.dominates(
                if symptom.warmup_seconds() > 0 { latest } else { recent_requests },
                usual_requests,
            )
            || (symptom == Symptom::Refused && !history.has_lost_users(since, self.previous))
        {
            return None;
        }
        let before = symptom.as_failures(self.requests_before);
        let mut result = ReleaseComparison {
            history: &history.with_symptom_as_failure(symptom, since),
            requests_before: before,
            ..self
        }
        .compare_failures();
        if symptom.warmup_seconds() > 0 {
            if !symptom
                .dominates(last_seconds(symptom.warmup_seconds(), RECENT_SECONDS), usual_requests)
            {
                result = Rates::default();
            }
            if result.certainty() == Certainty::Alike {
                let (tried, baseline_count) =
                    (symptom.as_failures(latest), symptom.as_failures(usual_requests));
                result.alone = Assessment {
                    certainty: Certainty::Doubtful,
                    judged: tried,
                    baseline: baseline_count,
                    has_ended: false,
                };
            }
        }
        Some(result)
    }

    fn compare_failures(self) -> Rates {
        let old_series = self.history.series(0, |_, it| it == self.previous);
        let instance_totals = self
            .history
            .totals(self.from_second)
            .filter(|((_, it), count)| *it == self.candidate && count.total() > 0);
        let mut server_totals: Vec<_> =
            instance_totals.map(|((node, _), count)| (count, node)).collect();
        let nodes =
            |totals: &[(RequestCount, NodeId)]| totals.iter().map(|(_, node)| *node).collect_set();
        let all_servers_result = self.compare_on_servers(&nodes(&server_totals), &old_series);
        if all_servers_result.certainty() == Certainty::Alike {
            return all_servers_result;
        }
        server_totals.retain(|(count, node)| !self.was_already_failing(*node, *count, &old_series));
        let mut result = Rates {
            has_enough_requests: all_servers_result.has_enough_requests,
            ..self.compare_on_servers(&nodes(&server_totals), &old_series)
        };
        if server_totals.len() > 1 {
            // A bad release fails on every server. If the others do well without the worst one,
            // that server is the cause.
            server_totals.sort_by_key(|(count, _)| count.failed);
            server_totals.pop();
            let without_worst_server = self.compare_on_servers(&nodes(&server_totals), &old_series);
            for (result, assessment_without_worst) in [
                (&mut result.concurrent, without_worst_server.concurrent),
                (&mut result.alone, without_worst_server.alone),
            ] {
                let single_server_certainty =
                    if result.has_ended { Certainty::Alike } else { Certainty::Suspect };
                result.certainty = result
                    .certainty
                    .min(assessment_without_worst.certainty.max(single_server_certainty));
            }
        }
        result
    }

    /// Judges the release by its requests on these servers.
    fn compare_on_servers(self, nodes: &BTreeSet<NodeId>, old_series: &RequestSeries) -> Rates {
        let mut new_series = self.history.series(self.from_second, |node, candidate| {
            candidate == self.candidate && nodes.contains(&node)
        });
        let new_total = unanswered_as_served(new_series.values().copied().sum());
        let mut alone_series =
            new_series.split_off(&old_series.keys().next_back().map_or(0, |last| last + 1));
        // Failures that have ended on all servers were an outage.
        let alone_periods = to_periods(
            alone_series
                .split_off(&recovery_second(&alone_series, RECOVERY_SCORE_MIN))
                .into_values(),
        );
        let first_second = new_series.keys().next().copied().unwrap_or(Second::MAX);
        old_series
            .range(first_second..)
            .for_each(|(second, _)| _ = new_series.entry(*second).or_default());
        let concurrent_periods = paired_periods(new_series.into_iter(), |second, _| {
            let others = old_series.get(&second).copied().unwrap_or_default();
            match mutant::active(Mutant::SharedErrorsBlamed) {
                true => RequestCount::new(others.total(), 0),
                false => others,
            }
        });
        let outage_requests = OUTAGE_WINDOWS.into_iter().find_map(|seconds| {
            let result = assess(
                &to_periods(old_series.values().rev().take(seconds).rev().copied()),
                ComparisonBaseline::Earlier(self.requests_before),
            );
            (result.certainty >= Certainty::Suspect && !result.has_ended).then_some(result.judged)
        });
        // A leader that was elected just before the rollout has seen no earlier requests.
        let recent_baseline = if alone_periods.is_empty() {
            self.requests_before
        } else {
            baseline_requests(old_series)
        };
        let usual_requests = match outage_requests {
            Some(outage) => outage,
            _ if recent_baseline.total() > self.requests_before.total() => recent_baseline,
            _ => self.requests_before,
        };
        let assess_with_both_tests = |periods: &[RequestPeriod], baseline| {
            let (sequential_result, exact_result) =
                (assess(periods, baseline), exact_test::assess(periods, usual_requests));
            if exact_result.certainty > sequential_result.certainty {
                exact_result
            } else {
                sequential_result
            }
        };
        let earlier_baseline = ComparisonBaseline::Earlier(usual_requests);
        let mut result = Rates {
            concurrent: assess_with_both_tests(&concurrent_periods, ComparisonBaseline::Others),
            alone: assess_with_both_tests(&alone_periods, earlier_baseline),
            has_enough_requests: has_enough_requests(
                &concurrent_periods,
                ComparisonBaseline::Others,
            ) || has_enough_requests(&alone_periods, earlier_baseline),
            ..Rates::default()
        };
        // No further request can settle a suspicion from the time with the previous release.
        if !alone_periods.is_empty() && result.concurrent.certainty < Certainty::Worse {
            result.concurrent.certainty = result.concurrent.certainty.min(Certainty::Doubtful);
        }
        // A release that has not served anyone has proved nothing, also if others fail meanwhile.
        if new_total.served == 0
            && new_total.failed > 0
            && self.requests_before.failure_rate() <= 0.25
        {
            let certainty =
                if new_total.failed > 2 { Certainty::Suspect } else { Certainty::Doubtful };
            if certainty > result.certainty() {
                result.alone = Assessment {
                    certainty,
                    judged: new_total,
                    baseline: self.requests_before,
                    has_ended: false,
                };
            }
        }
        result
    }

    /// Whether a server was already an outlier on the previous release, and has not become much
    /// worse.
    fn was_already_failing(
        self,
        node: NodeId,
        new_count: RequestCount,
        old_series: &RequestSeries,
    ) -> bool {
        let old_seconds = self.history.seconds((node, self.previous), 0);
        let others = |second, server_count| {
            old_series
                .get(&second)
                .and_then(|total| total.checked_sub(server_count))
                .unwrap_or_default()
        };
        let periods = paired_periods(old_seconds, others);
        let old_assessment = assess(&periods, ComparisonBaseline::Others);
        let new_seconds =
            || self.history.seconds((node, self.candidate), self.from_second).map(|(_, it)| it);
        let new_assessment =
            assess(&to_periods(new_seconds()), ComparisonBaseline::Earlier(old_assessment.judged));
        // On a quiet site, a few failures are all that a bad server can show.
        let old_total: RequestCount =
            self.history.seconds((node, self.previous), 0).map(|(_, it)| it).sum();
        let other_servers_total = old_series
            .values()
            .copied()
            .sum::<RequestCount>()
            .checked_sub(old_total)
            .unwrap_or_default();
        let stands_out = is_material_difference(old_total, other_servers_total)
            && old_total.total() < FEW_REQUESTS;
        let is_no_worse = || {
            assess(&to_periods(new_seconds()), ComparisonBaseline::Earlier(old_total)).certainty
                < Certainty::Suspect
        };
        new_count.failed > 0
            && ((old_assessment.certainty == Certainty::Worse
                && new_assessment.certainty < Certainty::Worse)
                || ((stands_out || old_assessment.certainty >= Certainty::Suspect)
                    && is_no_worse()))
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
pub(super) fn paired_periods(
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
