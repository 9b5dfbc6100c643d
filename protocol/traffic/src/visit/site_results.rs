//! Assesses the visits of the real site (baton's own test requests through the balancer), with the
//! same statistics as the requests of a single route.

use crate::visit::comparison::SiteComparison;
use crate::visit::real_site::ServingRelease;
use crate::visit::{FRONT_PAGE, VisitResponse, VisitResult};
use baton_base::id::NodeId;
use baton_base::text;
use baton_guard::requests::history::Second;
use baton_guard::requests::sequential_test::Certainty;
use baton_guard::routes::judgment::{CERTAIN_ALONE_STREAK_MIN, SUSPECT_STREAK_MIN, assess_streak};
use baton_guard::routes::streak::{RequestTally, RouteRecord, RouteSample};
use baton_guard::suspicion::Suspicion;
use baton_guard::verdict::Evidence;
use baton_spec::intended::IntendedResponses;

/// Maximum bytes of a fault that a reason quotes.
const FAULT_BYTES_MAX: usize = 400;

/// Visits of both releases.
#[derive(Debug, Default)]
pub struct SiteVisitResults {
    /// Best visit of the previous release, with which all others are compared.
    reference: Option<VisitResult>,
    old_release: RouteRecord,
    new_release: RouteRecord,
    /// Last fault of the new release.
    last_fault: String,
    /// Whether the new release has responded to its last visit with 429.
    pub is_rate_limited: bool,
}

impl SiteVisitResults {
    /// Starts with the status of the front page that an earlier leader has seen, if any.
    pub fn with_front_page(front_page: Option<u16>) -> Self {
        Self {
            reference: front_page.map(|status| {
                VisitResult::from_front_page(FRONT_PAGE, VisitResponse::Status(status))
            }),
            ..Self::default()
        }
    }

    pub fn front_page(&self) -> Option<u16> {
        self.reference.as_ref()?.front_page_status()
    }

    /// Adds the results of one visit by `node`. `uses_public_host_name` means that the visit used
    /// the site's host name.
    pub fn add(
        &mut self,
        (at, node): (Second, NodeId),
        visits: &[(ServingRelease, VisitResult)],
        intended: &IntendedResponses,
        uses_public_host_name: bool,
    ) {
        let visits_on = |wanted_release| {
            visits
                .iter()
                .filter(move |(serving_release, _)| *serving_release == wanted_release)
                .map(|(_, visit)| visit)
        };
        // The reference is replaced while it has no working front page, or until the previous
        // release has passed a visit.
        if let Some(visit) = visits_on(ServingRelease::Old).next()
            && (self.front_page().is_none()
                || (self.old_release.total.served == 0
                    && visit.front_page_status() == self.front_page()))
        {
            self.reference = Some(visit.clone());
        }
        visits_on(ServingRelease::New)
            .for_each(|visit| self.is_rate_limited = visit.front_page_status() == Some(429));
        let Some(reference) = &self.reference else { return };
        let fault_of = |visit| {
            SiteComparison { baseline: reference, intended, uses_public_host_name }.fault(visit)
        };
        let sample = |has_failed: bool| RouteSample {
            at,
            node,
            tally: RequestTally { served: (!has_failed).into(), failed: has_failed.into() },
            has_hung: false,
        };
        visits_on(ServingRelease::Old)
            .for_each(|visit| self.old_release.add(sample(fault_of(visit).is_some())));
        let faults = Vec::from_iter(
            visits_on(ServingRelease::New).chain(visits_on(ServingRelease::Unknown)).map(fault_of),
        );
        let Some(worst_fault) = faults.iter().max() else { return };
        self.new_release.add(sample(worst_fault.is_some()));
        if let Some(worst_fault) = worst_fault {
            self.last_fault = text::shorten(worst_fault, FAULT_BYTES_MAX);
            // The new release has failed every visit that reached it alone, so the good responses
            // must have come from the previous release.
            if faults.contains(&None) {
                self.old_release.add(sample(false));
            }
        }
    }

    pub fn is_failing(&self) -> bool {
        self.new_release.is_failing()
    }

    /// Whether the previous release has failed its last visit.
    pub fn is_shared(&self) -> bool {
        self.old_release.is_failing()
    }

    /// Assesses the failures from the second `from` on. `is_alone` means that no old server is
    /// left.
    pub fn assess(&self, from: Second, is_alone: bool) -> Option<Suspicion> {
        let streak = Vec::from_iter(self.new_release.streak(from));
        if self.old_release.shares_failures(streak.last()?.at) {
            return None;
        }
        let successes = self.old_release.successes_between(streak.last()?.at, streak.first()?.at);
        let (certainty, proof) = assess_streak(
            streak.len(),
            self.old_release.total.chance_of_streak(streak.len(), 0.0),
            successes,
            false,
        );
        // The history may be a single visit. But the next visit follows within a second, so a
        // suspicion costs little.
        let min_certainty = match streak.len() {
            CERTAIN_ALONE_STREAK_MIN.. if is_alone => Certainty::Worse,
            SUSPECT_STREAK_MIN.. => Certainty::Suspect,
            _ => Certainty::Doubtful,
        };
        let evidence = Evidence::RealSite { fault: self.last_fault.clone() };
        Some(Suspicion { certainty: certainty.max(min_certainty), proof, evidence })
    }
}
