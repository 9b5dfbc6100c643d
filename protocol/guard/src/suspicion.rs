//! Evidence that chance or an outage could explain. Each source states it on the same scale.

use crate::requests::sequential_test::Certainty;
use crate::verdict::Evidence;

/// What rules out an outage as the cause of failures.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Proof {
    None,
    /// The baseline has done better at the same time.
    Concurrent,
    /// The baseline has served what the candidate has failed. That decides an expired suspicion
    /// too.
    ClearCut,
}

#[derive(Clone, Debug)]
pub struct Suspicion {
    pub certainty: Certainty,
    pub proof: Proof,
    pub evidence: Evidence,
}

impl Suspicion {
    /// Whether one route or page fails in a row. Such requests are few, and hardly show in a rate.
    pub(crate) fn is_streak(&self) -> bool {
        matches!(self.evidence, Evidence::Route(_) | Evidence::RealSite { .. })
    }

    pub(crate) fn is_proven(&self, is_expired: bool) -> bool {
        match (self.certainty, self.proof) {
            (Certainty::Worse, Proof::Concurrent | Proof::ClearCut) => true,
            (Certainty::Suspect, Proof::ClearCut) => is_expired,
            _ => false,
        }
    }

    fn weight(&self) -> (Certainty, bool, Proof) {
        (self.certainty, self.is_streak(), self.proof)
    }
}

/// What the requests show at one moment.
#[derive(Clone, Debug, Default)]
pub(crate) struct Analysis {
    pub suspicions: Vec<Suspicion>,
    /// Whether a candidate that fails every request would have been noticed.
    pub has_enough_requests: bool,
    /// Whether unusually many requests wait for the candidate.
    pub has_stalled_requests: bool,
}

impl Analysis {
    pub fn worst(&self) -> Option<&Suspicion> {
        let suspicions = self.suspicions.iter().filter(|it| it.certainty > Certainty::Alike);
        suspicions.max_by_key(|it| it.weight())
    }

    pub fn certainty(&self) -> Certainty {
        self.worst().map_or(Certainty::Alike, |it| it.certainty)
    }

    pub fn streak_certainty(&self) -> Certainty {
        let streaks = self.suspicions.iter().filter(|it| it.is_streak());
        streaks.map(|it| it.certainty).max().unwrap_or_default()
    }

    /// Whether `suspicion` says more than any of its kind that is known.
    pub fn is_news(&self, suspicion: &Suspicion) -> bool {
        let mut known = self.suspicions.iter().filter(|it| it.is_streak() == suspicion.is_streak());
        known.all(|it| it.weight() < suspicion.weight())
    }
}
