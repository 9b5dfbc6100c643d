//! Computes the baseline of a service: its normal requests, without any incident that has ended.

use super::history::{RequestSeries, Second};
use super::sequential_test::{CERTAIN_SCORE, is_material_difference};
use super::symptom::Symptom;
use crate::request_counts::RequestCount;

/// Returns the requests since the end of the last incident, or all requests if there was none.
pub fn baseline_requests(series: &RequestSeries) -> RequestCount {
    series.range(recovery_second(series, CERTAIN_SCORE)..).map(|(_, count)| *count).sum()
}

/// Returns the second from which clearly fewer requests have failed or hung, or 0 if there is none.
/// `score_min` is the log-likelihood ratio by which such a change point must explain the requests
/// better than no change.
pub(super) fn recovery_second(series: &RequestSeries, score_min: f64) -> Second {
    let with_hangs_as_failures = |count: &RequestCount| Symptom::Unanswered.as_failures(*count);
    let total: RequestCount = series.values().map(with_hangs_as_failures).sum();
    let (mut later_requests, mut best_score_and_second) = (RequestCount::default(), (score_min, 0));
    for (second, count) in
        series.iter().rev().map(|(second, it)| (second, with_hangs_as_failures(it)))
    {
        let earlier_requests = total.checked_sub(later_requests).unwrap_or_default();
        // An incident ends with a failure, so only seconds with a failure are candidates.
        if count.failed > 0
            && later_requests.total() > 0
            && is_material_difference(earlier_requests, later_requests)
        {
            let score = log_likelihood(earlier_requests) + log_likelihood(later_requests)
                - log_likelihood(total);
            best_score_and_second = if score > best_score_and_second.0 {
                (score, second + 1)
            } else {
                best_score_and_second
            };
        }
        later_requests += count;
    }
    best_score_and_second.1
}

/// Returns the log-likelihood of `count` under its own failure rate.
fn log_likelihood(count: RequestCount) -> f64 {
    let term = |requests: u64| {
        requests as f64 * (requests.max(1) as f64 / count.total().max(1) as f64).ln()
    };
    term(count.failed) + term(count.served)
}
