//! Sequential test of whether requests fail clearly more often than others do.
//! `docs/decisions/0011-error-guard.md` gives the reasons.
//!
//! Each period adds the logarithm of a likelihood ratio to a score: how much better "several times
//! as many failures" explains it than "as many". The test may be repeated after every period,
//! because by chance alone, a sum that begins at a given period ever reaches the score s with a
//! probability of at most e^-s (Ville's inequality).

use crate::request_counts::RequestCount;

/// Factors by which a bad release may fail more often. Each factor has its own score.
const FACTORS: [f64; 4] = [2.5, 6.0, 20.0, 400.0];
/// Score from which chance is ruled out: once in 160,000.
pub(super) const CERTAIN_SCORE: f64 = 12.0;
/// Score from which a rollout waits for more requests: two failures on the first of eight servers,
/// and none on the others.
const SUSPECT_SCORE: f64 = 4.0;
/// Score from which a rollout waits for a short time: three failures on one of two servers.
const DOUBTFUL_SCORE: f64 = 2.0;
/// A suspicion ends after at least this many periods without a failure, if such a gap is at most as
/// likely as `CALM_CHANCE_MAX`.
const CALM_PERIODS_MIN: usize = 3;
const CALM_CHANCE_MAX: f64 = 0.01;
/// Smallest difference between two failure rates that matters.
const EFFECT_MIN: f64 = 0.01;

/// Requests of one period, of a second or more.
#[derive(Clone, Copy, Debug, Default)]
pub struct RequestPeriod {
    pub judged: RequestCount,
    /// Requests to the other servers.
    pub others: RequestCount,
}

#[derive(Clone, Copy, Debug)]
pub enum ComparisonBaseline {
    /// The other requests of the same period.
    Others,
    /// Requests of an earlier time.
    Earlier(RequestCount),
}

/// How certain it is that the judged requests fail more often than the baseline.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Certainty {
    /// There is no sign of a difference.
    #[default]
    Alike,
    /// Some requests have failed, quite possibly by chance.
    Doubtful,
    /// The requests fail more often, perhaps by chance or only for a moment.
    Suspect,
    /// The requests fail clearly more often.
    Worse,
}

/// Result of the test, with the requests that show it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Assessment {
    pub certainty: Certainty,
    /// Judged requests since the difference began.
    pub judged: RequestCount,
    /// Requests with which they were compared.
    pub baseline: RequestCount,
    /// Whether the latest requests show that the failures have stopped.
    pub has_ended: bool,
}

impl ComparisonBaseline {
    /// Returns the highest score that one period can add. Failures come in clusters, for example
    /// when a process dies with all its requests.
    ///
    /// So a difference must show in 4 periods, or in 10 if there are no other servers to tell a bad
    /// moment from a bad release. If every request fails, 3 periods are enough, because each
    /// further period costs the users most.
    fn score_max(self, period: RequestPeriod) -> f64 {
        // The divisors are just below 3, 4 and 10, so that this many periods reach the score
        // despite rounding.
        match self {
            Self::Others if period.judged.served == 0 => CERTAIN_SCORE / 2.99,
            Self::Others => CERTAIN_SCORE / 3.99,
            Self::Earlier(_) => CERTAIN_SCORE / 9.99,
        }
    }

    fn score(
        self,
        RequestPeriod { judged: judged_requests, others }: RequestPeriod,
        factor: f64,
    ) -> f64 {
        // The number of trials in which the judged requests could fail, and the probability of each
        // if the release is no worse.
        let (trials, chance) = match self {
            Self::Others => {
                let total = judged_requests + others;
                (total.failed, judged_requests.total() as f64 / total.total().max(1) as f64)
            }
            Self::Earlier(count) => (judged_requests.total(), highest_share(count)),
        };
        judged_requests.failed as f64 * factor.ln()
            - trials as f64 * (chance * (factor - 1.0)).ln_1p()
    }
}

/// Returns the highest share of failures that could have given this count: three standard
/// deviations above it.
fn highest_share(count: RequestCount) -> f64 {
    let failed = count.failed as f64;
    ((failed + 3.0 * failed.sqrt() + 5.0) / (count.total() as f64 + 5.0)).min(1.0)
}

/// Returns whether a difference matters: at least one percentage point, and twice the failures or
/// half the successes.
pub fn is_material_difference(judged: RequestCount, baseline: RequestCount) -> bool {
    let baseline_rate = baseline.failure_rate();
    judged.failure_rate()
        >= baseline_rate + baseline_rate.min((1.0 - baseline_rate) / 2.0).max(EFFECT_MIN)
}

/// Judges `periods`, which are sorted oldest first. The difference may have begun in any of them.
pub fn assess(periods: &[RequestPeriod], baseline: ComparisonBaseline) -> Assessment {
    let (mut scores, mut sum) = ([(0.0, 0.0); FACTORS.len()], RequestPeriod::default());
    let mut result = Assessment::default();
    let first_failure = periods.iter().position(|it| it.judged.failed > 0).unwrap_or(periods.len());
    let calm_periods = || periods.iter().rev().take_while(|it| it.judged.failed == 0);
    let calm_requests = calm_periods()
        .nth(CALM_PERIODS_MIN - 1)
        .map_or(0, |_| calm_periods().map(|it| it.judged.served).sum());
    // If the requests were still failing at the same rate, such a gap would be very unlikely.
    let is_over = |judged: RequestCount| {
        let before_calm =
            RequestCount::new(judged.served.saturating_sub(calm_requests), judged.failed);
        calm_requests > 0
            && (1.0 - before_calm.failure_rate()).powf(calm_requests as f64) <= CALM_CHANCE_MAX
    };
    for period in periods.iter().skip(first_failure).rev() {
        sum = RequestPeriod {
            judged: sum.judged + period.judged,
            others: sum.others + period.others,
        };
        for ((full_score, capped_score), factor) in scores.iter_mut().zip(FACTORS) {
            let score = baseline.score(*period, factor);
            (*full_score, *capped_score) =
                (*full_score + score, *capped_score + score.min(baseline.score_max(*period)));
        }
        let baseline_count = match baseline {
            ComparisonBaseline::Others => sum.others,
            ComparisonBaseline::Earlier(count) => count,
        };
        let certainty = match () {
            () if !is_material_difference(sum.judged, baseline_count) => continue,
            () if scores.iter().any(|(_, capped_score)| *capped_score >= CERTAIN_SCORE) => {
                Certainty::Worse
            }
            () if scores.iter().all(|(full_score, _)| *full_score < DOUBTFUL_SCORE)
                || is_over(sum.judged) =>
            {
                continue;
            }
            () if scores.iter().any(|(full_score, _)| *full_score >= SUSPECT_SCORE) => {
                Certainty::Suspect
            }
            () => Certainty::Doubtful,
        };
        if certainty > result.certainty {
            let has_ended = is_over(sum.judged);
            result =
                Assessment { certainty, judged: sum.judged, baseline: baseline_count, has_ended };
        }
    }
    result
}

/// Returns whether [`assess`] would have noticed it if all judged requests had failed.
pub fn has_enough_requests(periods: &[RequestPeriod], baseline: ComparisonBaseline) -> bool {
    let as_all_failed = |period: &RequestPeriod| RequestPeriod {
        judged: RequestCount::new(0, period.judged.total()),
        ..*period
    };
    assess(&periods.iter().map(as_all_failed).collect::<Vec<_>>(), baseline).certainty
        == Certainty::Worse
}
