//! Assesses the visits of the real site, with the same statistics as the requests of a single
//! route.

use crate::agent::visit::comparison::SiteComparison;
use crate::agent::visit::real_site::ServingRelease;
use crate::agent::visit::{FRONT_PAGE, VisitResponse, VisitResult};
use crate::coordinator::request_errors::history::Second;
use crate::coordinator::request_errors::statistics::Certainty;
use crate::coordinator::routes::judgment::{
    CERTAIN_ALONE_STREAK_MIN, SUSPECT_STREAK_MIN, StreakAssessment,
};
use crate::coordinator::routes::streak::{RequestTally, RouteRecord, RouteSample};
use baton_base::id::NodeId;
use baton_base::text;
use baton_spec::intended::IntendedResponses;

/// Maximum bytes of a fault that a reason quotes.
const FAULT_BYTES_MAX: usize = 400;

/// Visits of both releases.
#[derive(Debug, Default)]
pub(in crate::coordinator) struct SiteVisitResults {
    /// Best visit of the previous release, with which all others are compared.
    reference: Option<VisitResult>,
    old: RouteRecord,
    new: RouteRecord,
    /// Last fault of the new release.
    fault: String,
    /// Whether the new release has responded to its last visit with 429.
    pub(super) is_rate_limited: bool,
}

impl SiteVisitResults {
    /// Starts with the status of the front page that an earlier leader has seen, if any.
    pub(super) fn with_front_page(front_page: Option<u16>) -> Self {
        Self {
            reference: front_page.map(|status| {
                VisitResult::from_front_page(FRONT_PAGE, VisitResponse::Status(status))
            }),
            ..Self::default()
        }
    }

    pub(in crate::coordinator) fn front_page(&self) -> Option<u16> {
        self.reference.as_ref()?.front_page_status()
    }

    /// Adds the results of one visit by `node`. `has_name` means that the visit used the site's
    /// host name.
    pub(super) fn add(
        &mut self,
        (at, node): (Second, NodeId),
        tours: &[(ServingRelease, VisitResult)],
        intended: &IntendedResponses,
        has_name: bool,
    ) {
        let tours_on =
            |chosen| tours.iter().filter(move |(side, _)| *side == chosen).map(|(_, tour)| tour);
        if let Some(tour) = tours_on(ServingRelease::Old).next()
            && (self.front_page().is_none()
                || (self.old.total.served == 0 && tour.front_page_status() == self.front_page()))
        {
            self.reference = Some(tour.clone());
        }
        tours_on(ServingRelease::New)
            .for_each(|tour| self.is_rate_limited = tour.front_page_status() == Some(429));
        let Some(before) = &self.reference else { return };
        let fault = |tour| SiteComparison { before, intended, has_name }.fault(tour);
        let sample = |has_failed: bool| RouteSample {
            at,
            node,
            tally: RequestTally { served: (!has_failed).into(), failed: has_failed.into() },
            has_hung: false,
        };
        tours_on(ServingRelease::Old).for_each(|tour| self.old.add(sample(fault(tour).is_some())));
        let faults = Vec::from_iter(
            tours_on(ServingRelease::New).chain(tours_on(ServingRelease::Unknown)).map(fault),
        );
        let Some(worst) = faults.iter().max() else { return };
        self.new.add(sample(worst.is_some()));
        if let Some(worst) = worst {
            self.fault = text::shorten(worst, FAULT_BYTES_MAX);
            // The new release has failed every visit that reached it alone, so the good responses
            // must have come from the previous release.
            if faults.contains(&None) {
                self.old.add(sample(false));
            }
        }
    }

    pub(super) fn is_failing(&self) -> bool {
        self.new.is_failing()
    }

    /// Whether the previous release has failed its last visit.
    pub(super) fn is_shared(&self) -> bool {
        self.old.is_failing()
    }

    /// Assesses the failures from the second `from` on, and returns the last fault too. `is_alone`
    /// means that no old server is left.
    pub(in crate::coordinator) fn assess(
        &self,
        from: Second,
        is_alone: bool,
    ) -> Option<(StreakAssessment, &str)> {
        let streak = Vec::from_iter(self.new.streak(from));
        if self.old.shares_failures(streak.last()?.at) {
            return None;
        }
        let successes = self.old.successes_between(streak.last()?.at, streak.first()?.at);
        let case = StreakAssessment::new(
            streak.len(),
            self.old.total.chance_of_streak(streak.len(), 0.0),
            successes,
            false,
        );
        // The history may be a single visit. But the next visit follows within a second, so a
        // suspicion costs little.
        let least = match streak.len() {
            CERTAIN_ALONE_STREAK_MIN.. if is_alone => Certainty::Worse,
            SUSPECT_STREAK_MIN.. => Certainty::Suspect,
            _ => Certainty::Doubtful,
        };
        Some((StreakAssessment { certainty: case.certainty.max(least), ..case }, &self.fault))
    }
}
