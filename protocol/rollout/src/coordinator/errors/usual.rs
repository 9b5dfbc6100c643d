//! Usual requests of a service: an incident that has ended is no measure.

use super::history::{Second, Series};
use super::statistics::{CERTAIN, matters};
use super::symptom::Symptom;
use crate::agent::requests::RequestCount;

/// Returns the requests since the end of the last incident, or else all.
pub fn usual(series: &Series) -> RequestCount {
    series.range(recovery(series, CERTAIN)..).map(|(_, count)| *count).sum()
}

/// Returns the second from which on clearly fewer requests have failed or hung, or else 0. `least` is the logarithm of the factor by
/// which such a change must explain the requests better than none.
pub(super) fn recovery(series: &Series, least: f64) -> Second {
    let strict = |count: &RequestCount| Symptom::Unanswered.as_failures(*count);
    let all: RequestCount = series.values().map(strict).sum();
    let (mut later, mut best) = (RequestCount::default(), (least, 0));
    for (second, count) in series.iter().rev().map(|(second, it)| (second, strict(it))) {
        let earlier = all.without(later).unwrap_or_default();
        // An incident ends with a failure, so only such places are tried.
        if count.failed > 0 && later.total() > 0 && matters(earlier, later) {
            let score = fit(earlier) + fit(later) - fit(all);
            best = if score > best.0 { (score, second + 1) } else { best };
        }
        later += count;
    }
    best.1
}

/// Returns the logarithm of the likelihood of a count, if each request fails with its share.
fn fit(count: RequestCount) -> f64 {
    let part = |it: u64| it as f64 * (it.max(1) as f64 / count.total().max(1) as f64).ln();
    part(count.failed) + part(count.served)
}
