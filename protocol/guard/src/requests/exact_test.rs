//! Fisher's exact test for sites with few requests. It detects that nearly all requests fail on one
//! release and nearly none on the other.
//!
//! The sequential test looks only at the failures, and needs 18 of them on two servers. This test
//! also weighs the successes, and needs 7.

use super::sequential_test::{Assessment, Certainty, RequestPeriod};
use crate::request_counts::RequestCount;

/// Number of the latest requests that are examined. The sequential test handles larger numbers.
const REQUESTS_MAX: u64 = 60;

/// Highest p-values at which a release counts as worse, and as suspect.
const WORSE_P_MAX: f64 = 0.001;
const SUSPECT_P_MAX: f64 = 0.01;

/// Periods in which a release must fail to be worse, because failures come in clusters.
const PERIODS_MIN: usize = 4;

/// Judges the latest of `periods`, which are sorted oldest first. `baseline` can only make a
/// release suspect. Only concurrent requests can prove it worse.
pub(super) fn assess(periods: &[RequestPeriod], baseline: RequestCount) -> Assessment {
    let (mut sum, mut failing_periods, mut result) =
        (RequestPeriod::default(), 0, Assessment::default());
    for period in periods.iter().rev() {
        sum = RequestPeriod {
            judged: sum.judged + period.judged,
            others: sum.others + period.others,
        };
        failing_periods += usize::from(period.judged.failed > 0);
        let RequestPeriod { judged: judged_requests, others } = sum;
        if judged_requests.total() > REQUESTS_MAX {
            break;
        }
        // The test applies only if most judged requests fail, and hardly any of the others.
        let certainty = match () {
            () if period.judged.failed == 0
                || judged_requests.failure_rate() < 0.75
                || others.failure_rate() > 0.125 =>
            {
                continue;
            }
            () if failing_periods >= PERIODS_MIN
                && p_value(judged_requests, others) <= WORSE_P_MAX =>
            {
                Certainty::Worse
            }
            () if judged_requests.failed > 1
                && p_value(judged_requests, others + baseline) <= SUSPECT_P_MAX =>
            {
                Certainty::Suspect
            }
            () if baseline.failure_rate() <= 0.25 => Certainty::Doubtful,
            () => continue,
        };
        if certainty >= result.certainty {
            let compared_requests = if others.total() > 0 { others } else { baseline };
            result = Assessment {
                certainty,
                judged: judged_requests,
                baseline: compared_requests,
                has_ended: false,
            };
        }
    }
    result
}

/// Returns the probability that `judged` has at least this many of the failures, if every request
/// is equally likely to fail.
fn p_value(judged: RequestCount, others: RequestCount) -> f64 {
    let total = judged + others;
    let ln_binomial = |n: u64, k: u64| {
        (0..k).map(|index| (n.saturating_sub(index) as f64 / (index + 1) as f64).ln()).sum::<f64>()
    };
    let ln_probability = |failed| {
        ln_binomial(total.failed, failed) + ln_binomial(total.served, judged.total() - failed)
            - ln_binomial(total.total(), judged.total())
    };
    (judged.failed..=judged.total()).map(|failed| ln_probability(failed).exp()).sum()
}
