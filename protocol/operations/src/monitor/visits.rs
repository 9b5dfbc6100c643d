//! Schedules the periodic visits of a live site. A *visit* requests the site's pages through the
//! group's balancers.

use core::time::Duration;

/// Intervals between two visits: for a site that works, for a site that has just failed, and for a
/// site that has failed often.
const VISIT_INTERVAL: Duration = Duration::from_secs(55);
const RETRY_INTERVAL: Duration = Duration::from_secs(7);
const RECHECK_INTERVAL: Duration = Duration::from_secs(25);

/// Number of unsuccessful visits in a row after which the quick retries stop.
const RETRIES_MAX: u32 = 12;

/// Outcome of a visit through all balancers of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SiteVisitOutcome {
    /// No visit has found a problem.
    #[default]
    Good,
    /// A visit has found a problem.
    Failed,
    /// No balancer has made the visit.
    Unanswered,
}

/// Last outcome of a site's visits, and how often it has come in a row.
#[derive(Clone, Copy, Debug, Default)]
pub struct VisitStreak(SiteVisitOutcome, u32);

impl VisitStreak {
    pub fn observe(&mut self, outcome: SiteVisitOutcome) {
        *self = Self(outcome, if self.0 == outcome { self.1.saturating_add(1) } else { 1 });
    }

    /// Returns the delay before the next visit. It is short while an admin waits for the result,
    /// and zero while a balancer's daemon may still be starting.
    pub fn next_delay(self, is_awaited: bool) -> Duration {
        match self {
            Self(SiteVisitOutcome::Unanswered, ..RETRIES_MAX) => Duration::ZERO,
            Self(SiteVisitOutcome::Failed, ..RETRIES_MAX) => RETRY_INTERVAL,
            _ if is_awaited => RETRY_INTERVAL,
            Self(SiteVisitOutcome::Failed, _) => RECHECK_INTERVAL,
            _ => VISIT_INTERVAL,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quick_retries_are_bounded_and_no_delay_exceeds_a_minute() {
        let mut streak = VisitStreak::default();
        for (outcome, first, last) in [
            (SiteVisitOutcome::Unanswered, 0, 55),
            (SiteVisitOutcome::Failed, 7, 25),
            (SiteVisitOutcome::Good, 55, 55),
        ] {
            let pauses = [(); 20].map(|()| {
                streak.observe(outcome);
                streak.next_delay(false).as_secs()
            });
            assert_eq!([pauses[0], pauses[19]], [first, last], "{outcome:?}");
        }
    }
}
