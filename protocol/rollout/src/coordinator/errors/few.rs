//! Test for few requests: nearly all of a release fail, and nearly none of another. The sequential test looks only at the failures, and
//! on two servers needs 18 of them. Fisher's exact test also weighs the successes, and needs 7.

use super::statistics::{Assessment, Certainty, Period};
use crate::agent::requests::RequestCount;

/// Latest requests that are looked at. More are a matter for the sequential test.
const REQUESTS_MAX: u64 = 60;

/// Chance of the result up to which a release is worse, and up to which it is suspect.
const CERTAIN: f64 = 0.001;
const SUSPECT: f64 = 0.01;

/// Periods in which a release must fail to be worse, because failures come in clusters.
const PERIODS_MIN: usize = 4;

/// Judges the latest periods, given the oldest first. `usual` requests can make a release suspect, and only those beside it worse.
pub(super) fn assess(periods: &[Period], usual: RequestCount) -> Assessment {
    let (mut sum, mut failing, mut found) = (Period::default(), 0, Assessment::default());
    for period in periods.iter().rev() {
        sum = Period { tried: sum.tried + period.tried, others: sum.others + period.others };
        failing += usize::from(period.tried.failed > 0);
        let Period { tried, others } = sum;
        if tried.total() > REQUESTS_MAX {
            break;
        }
        let certainty = match () {
            () if period.tried.failed == 0 || tried.share() < 0.75 || others.share() > 0.125 => {
                continue;
            }
            () if failing >= PERIODS_MIN && chance(tried, others) <= CERTAIN => Certainty::Worse,
            () if tried.failed > 1 && chance(tried, others + usual) <= SUSPECT => {
                Certainty::Suspect
            }
            () if usual.share() <= 0.25 => Certainty::Doubtful,
            () => continue,
        };
        if certainty >= found.certainty {
            let measure = if others.total() > 0 { others } else { usual };
            found = Assessment { certainty, tried, measure, has_ended: false };
        }
    }
    found
}

/// Returns the chance that `tried` gets so many of the failures, if each request is as likely to have one.
fn chance(tried: RequestCount, others: RequestCount) -> f64 {
    let all = tried + others;
    let ways = |n: u64, k: u64| {
        (0..k).map(|it| (n.saturating_sub(it) as f64 / (it + 1) as f64).ln()).sum::<f64>()
    };
    let of = |failed| {
        ways(all.failed, failed) + ways(all.served, tried.total() - failed)
            - ways(all.total(), tried.total())
    };
    (tried.failed..=tried.total()).map(|failed| of(failed).exp()).sum()
}
