//! Tests whether a task of a rollout, such as a migration, has broken the previous release.
//!
//! Two things must hold. The previous release has begun to fail on all of its servers since the
//! task, which rules out a single bad server. And the new release serves what it fails, which rules
//! out an outage.
//!
//! A rollback would then give all users to the worse release. So the rollout goes on through its
//! stages, and pauses before its end if the candidate has a fault too (rule No way back of
//! `docs/safety.md`).

use super::comparison::{ReleaseComparison, paired_periods, to_periods};
use super::history::{Second, second};
use super::sequential_test::{
    Certainty, ComparisonBaseline, assess, has_enough_requests, is_material_difference,
};
use crate::request_counts::RequestCount;
use crate::routes::judgment::RouteComparison;
use crate::suspicion::Analysis;
use crate::trial::Trial;
use crate::verdict::Evidence;
use baton_base::mutant::{self, Mutant};

/// Requests after which a server that does well speaks against a broken release.
const TELLING_REQUESTS_MIN: u64 = 20;

/// Seconds without a failure after which the previous release counts as recovered.
const RECOVERY_SECONDS: usize = 10;

/// What the leader knows about the baseline in one attempt of a rollout.
#[derive(Debug, Default)]
pub struct BaselineHealth {
    /// Second in which this leader first saw that a task had begun.
    task_second: Option<Second>,
    /// Its requests since the task, if that has broken it.
    pub broken: Option<RequestCount>,
    pub candidate_requests: RequestCount,
    /// Fault of the candidate that would have turned the rollout back.
    pub(crate) tolerated_fault: Option<Evidence>,
}

impl BaselineHealth {
    /// Whether the users are better off with the candidate, or not clearly worse. Few requests give
    /// rough rates, so a small difference does not turn the rollout around yet.
    pub fn is_no_way_back(&self) -> bool {
        self.broken.is_some_and(|old| !is_material_difference(self.candidate_requests, old))
    }

    pub fn fails_more(&self) -> bool {
        self.broken.is_some_and(|old| old.failure_rate() > self.candidate_requests.failure_rate())
    }

    pub(crate) fn observe(
        &mut self,
        trial: &Trial<'_>,
        comparison: ReleaseComparison<'_>,
        analysis: &mut Analysis,
    ) {
        if !trial.requests.has_begun_task || mutant::active(Mutant::PreviousTrusted) {
            return;
        }
        let task_second = *self.task_second.get_or_insert_with(|| {
            self.broken = trial.requests.broken_baseline;
            second(trial.now)
        });
        let earlier_finding = self.broken.filter(|_| !comparison.has_previous_recovered());
        self.broken = comparison.broken_previous(task_second).or(earlier_finding);
        let totals = comparison.history.totals(0).filter(|(it, _)| it.1 == trial.candidate);
        self.candidate_requests = totals.map(|(_, count)| count).sum();
        if self.broken.is_none() {
            self.tolerated_fault = None;
            return;
        }
        let (is_worse, has_enough_requests) = comparison.compare_with_time_before();
        analysis.has_enough_requests |= has_enough_requests;
        let suspicion = analysis.worst().filter(|it| it.certainty >= Certainty::Suspect);
        if let Some(suspicion) = suspicion.filter(|_| self.is_no_way_back()) {
            self.tolerated_fault = Some(suspicion.evidence.clone());
        } else if is_worse {
            self.tolerated_fault.get_or_insert(Evidence::Requests {
                candidate: self.candidate_requests,
                baseline: comparison.requests_before,
                is_concurrent: false,
                symptom: None,
            });
        }
    }
}

impl ReleaseComparison<'_> {
    /// Returns the requests of the previous release since the second `task_second`, if the task has
    /// broken it.
    fn broken_previous(self, task_second: Second) -> Option<RequestCount> {
        let Self { history, candidate, previous, .. } = self;
        let old_series = history.series(task_second, |_, it| it == previous);
        let new_series = history.series(self.from_second, |_, it| it == candidate);
        let old_total: RequestCount = old_series.values().copied().sum();
        let is_suspect = |periods: &[_], baseline| {
            let assessment = assess(periods, baseline);
            assessment.certainty >= Certainty::Suspect && !assessment.has_ended
        };
        let fails_in_sum = || {
            let first_new_second = new_series.keys().next().copied().unwrap_or(Second::MAX);
            let concurrent = paired_periods(
                old_series.range(first_new_second..).map(|(second, count)| (*second, *count)),
                |second, _| new_series.get(&second).copied().unwrap_or_default(),
            );
            let baseline = ComparisonBaseline::Earlier(self.requests_before);
            is_suspect(&to_periods(old_series.values().copied()), baseline)
                && is_suspect(&concurrent, ComparisonBaseline::Others)
                && self.has_worsened_on_each_old_server(task_second)
        };
        let fails_a_route = || {
            let routes = RouteComparison {
                history,
                candidate: previous,
                previous: None,
                from_second: task_second,
            };
            let broken_route = routes.worst(|broken| {
                broken.certainty >= Certainty::Suspect
                    && history.routes.is_served_since(&broken.route, candidate, task_second)
            });
            broken_route.is_some()
        };
        (old_total.failed > 0 && (fails_a_route() || fails_in_sum())).then_some(old_total)
    }

    fn has_worsened_on_each_old_server(self, task_second: Second) -> bool {
        let old_instances =
            self.history.totals(task_second).filter(|(it, _)| it.1 == self.previous);
        old_instances.into_iter().all(|(instance, since_task)| {
            let earlier = self.history.seconds(instance, 0).take_while(|it| it.0 < task_second);
            since_task.total() < TELLING_REQUESTS_MIN
                || is_material_difference(since_task, earlier.map(|it| it.1).sum())
        })
    }

    /// Whether the last requests of the previous release have all succeeded.
    fn has_previous_recovered(self) -> bool {
        let series = self.history.series(self.from_second, |_, it| it == self.previous);
        let latest: RequestCount = series.into_values().rev().take(RECOVERY_SECONDS).sum();
        latest.failed == 0 && latest.served >= TELLING_REQUESTS_MIN
    }

    /// Compares the release with the time before the rollout, as a broken previous release is no
    /// measure. Returns whether it is clearly worse, and whether it had enough requests to tell.
    fn compare_with_time_before(self) -> (bool, bool) {
        let series = self.history.series(self.from_second, |_, it| it == self.candidate);
        let (periods, baseline) =
            (to_periods(series.into_values()), ComparisonBaseline::Earlier(self.requests_before));
        (
            assess(&periods, baseline).certainty == Certainty::Worse,
            has_enough_requests(&periods, baseline),
        )
    }
}
