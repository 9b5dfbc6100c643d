//! Results of the visits of a real site, weighed like the requests of one route.

use crate::agent::visit::real_site::Side;
use crate::agent::visit::verdict::SiteComparison;
use crate::agent::visit::{Answer, FRONT_PAGE, Tour};
use crate::coordinator::errors::history::Second;
use crate::coordinator::errors::statistics::Certainty;
use crate::coordinator::routes::judgment::{CERTAIN_ALONE_FROM, Case, SUSPECT_FROM};
use crate::coordinator::routes::streak::{Record, Sample, Tally};
use baton_base::id::NodeId;
use baton_base::text;
use baton_spec::intended::Intended;

/// Bytes of a fault in a reason.
const FAULT_BYTES_MAX: usize = 400;

/// Visits of both releases.
#[derive(Debug, Default)]
pub(in crate::coordinator) struct Results {
    /// Best visit of the previous release, with which all others are compared.
    before: Option<Tour>,
    old: Record,
    new: Record,
    /// Last fault of the new release.
    fault: String,
    /// Whether the new release has answered its last visit with 429.
    pub(super) is_limited: bool,
}

impl Results {
    /// Begins with the status of the front page that an earlier leader has seen, if any.
    pub(super) fn after(front_page: Option<u16>) -> Self {
        Self {
            before: front_page
                .map(|status| Tour::of_front_page(FRONT_PAGE, Answer::Status(status))),
            ..Self::default()
        }
    }

    pub(in crate::coordinator) fn front_page(&self) -> Option<u16> {
        self.before.as_ref()?.front_page()
    }

    /// Adds the tours of one visit by `node`. `has_name` says that it has asked by the name of the site.
    pub(super) fn add(
        &mut self,
        (at, node): (Second, NodeId),
        tours: &[(Side, Tour)],
        intended: &Intended,
        has_name: bool,
    ) {
        let of =
            |wanted| tours.iter().filter(move |(side, _)| *side == wanted).map(|(_, tour)| tour);
        if let Some(tour) = of(Side::Old).next()
            && (self.front_page().is_none()
                || (self.old.total.served == 0 && tour.front_page() == self.front_page()))
        {
            self.before = Some(tour.clone());
        }
        of(Side::New).for_each(|tour| self.is_limited = tour.front_page() == Some(429));
        let Some(before) = &self.before else { return };
        let fault = |tour| SiteComparison { before, intended, has_name }.fault(tour);
        let sample = |has_failed: bool| Sample {
            at,
            node,
            tally: Tally { served: (!has_failed).into(), failed: has_failed.into() },
            has_hung: false,
        };
        of(Side::Old).for_each(|tour| self.old.add(sample(fault(tour).is_some())));
        let faults = Vec::from_iter(of(Side::New).chain(of(Side::Unknown)).map(fault));
        let Some(worst) = faults.iter().max() else { return };
        self.new.add(sample(worst.is_some()));
        if let Some(worst) = worst {
            self.fault = text::shorten(worst, FAULT_BYTES_MAX);
            // The new release has failed each visit while it was alone, so the other one has given the good answers.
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

    /// Returns the weight of the failures from the second `from` on, and the last one. `is_alone` says that no old server is left.
    pub(in crate::coordinator) fn case(
        &self,
        from: Second,
        is_alone: bool,
    ) -> Option<(Case, &str)> {
        let streak = Vec::from_iter(self.new.streak(from));
        if self.old.fails_alike(streak.last()?.at) {
            return None;
        }
        let successes = self.old.successes_between(streak.last()?.at, streak.first()?.at);
        let case = Case::of(
            streak.len(),
            self.old.total.chance_of_streak(streak.len(), 0.0),
            successes,
            false,
        );
        // The past may be a single visit. But the next one follows in a second, so a suspicion costs little.
        let least = match streak.len() {
            CERTAIN_ALONE_FROM.. if is_alone => Certainty::Worse,
            SUSPECT_FROM.. => Certainty::Suspect,
            _ => Certainty::Doubtful,
        };
        Some((Case { certainty: case.certainty.max(least), ..case }, &self.fault))
    }
}
