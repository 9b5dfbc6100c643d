//! Decides whether a release is to blame for a route that used to work and fails every request.
//!
//! A streak is a run of seconds in which the route only failed. The less likely the streak is by
//! the route's history, the more it counts. `docs/decisions/0022-routes.md` gives the reasons.

use super::history::{KNOWN_SUCCESSES_MIN, RouteEntry, RouteHistory};
use super::streak::{RequestTally, RouteRecord, RouteSample};
use crate::Deployment;
use crate::requests::history::{RequestHistory, Second};
use crate::requests::sequential_test::Certainty;
use crate::requests::symptom::Symptom;
use crate::suspicion::{Proof, Suspicion};
use crate::verdict::Evidence;
use baton_base::id::NodeId;
use baton_base::mutant::{self, Mutant};

/// Highest probabilities at which a streak counts as doubtful, suspect and certain.
const DOUBTFUL_P_MAX: f64 = 0.2;
const SUSPECT_P_MAX: f64 = 0.01;
const CERTAIN_P_MAX: f64 = 0.001;

/// Minimum lengths of a streak, in seconds with failures: to be suspect, to be certain while the
/// previous release serves, and to be certain without it.
pub const SUSPECT_STREAK_MIN: usize = 3;
const CERTAIN_STREAK_MIN: usize = 4;
pub const CERTAIN_ALONE_STREAK_MIN: usize = 8;

/// Failures of other routes within this margin around a streak indicate an outage.
const OUTAGE_MARGIN_SECONDS: u64 = 1;

/// Route that speaks against a release.
#[derive(Clone, Debug)]
pub struct BrokenRoute {
    pub certainty: Certainty,
    proof: Proof,
    /// Second and server of the last failure.
    pub last_failure: (Second, NodeId),
    is_unserved: bool,
    pub route: String,
    failed_count: u32,
    has_hung: bool,
    past_tally: RequestTally,
}

/// Inputs of a comparison of a group's routes with their history.
#[derive(Clone, Copy, Debug)]
pub struct RouteComparison<'a> {
    pub history: &'a RequestHistory,
    /// Deployment that is judged.
    pub candidate: Deployment,
    /// Deployment that it replaces; `None` asks whether a route is broken, whatever the cause.
    pub previous: Option<Deployment>,
    /// First second that counts.
    pub from_second: Second,
}

/// Assesses a streak of `length` seconds that has the probability `chance`. `successes` counts
/// the seconds within the streak in which the previous release served.
pub fn assess_streak(
    length: usize,
    chance: f64,
    successes: usize,
    is_alone: bool,
) -> (Certainty, Proof) {
    let certain_length_min = match successes {
        2.. => CERTAIN_STREAK_MIN,
        0 if !is_alone => usize::MAX,
        _ => CERTAIN_ALONE_STREAK_MIN,
    };
    let certainty = match chance {
        ..=CERTAIN_P_MAX if length >= certain_length_min => Certainty::Worse,
        ..=SUSPECT_P_MAX if length >= SUSPECT_STREAK_MIN => Certainty::Suspect,
        ..=DOUBTFUL_P_MAX => Certainty::Doubtful,
        _ => Certainty::Alike,
    };
    (certainty, if successes > 0 { Proof::ClearCut } else { Proof::None })
}

impl From<BrokenRoute> for Suspicion {
    fn from(route: BrokenRoute) -> Self {
        Self { certainty: route.certainty, proof: route.proof, evidence: Evidence::Route(route) }
    }
}

impl BrokenRoute {
    /// Whether the release has failed the route from its first request on. A single request that a
    /// user abandons is not enough.
    pub fn has_never_worked(&self) -> bool {
        self.is_unserved && (!self.has_hung || self.certainty >= Certainty::Suspect)
    }

    /// Describes the failures. `new_version` names the release, and `old_version` names the
    /// previous release while it has traffic.
    pub fn describe(&self, new_version: &str, old_version: Option<&str>) -> String {
        let Self { route, failed_count: failed, past_tally: before, .. } = self;
        let requests = if *failed == 1 {
            "the last request".to_owned()
        } else {
            format!("{failed} requests in a row")
        };
        let hangs = if self.has_hung {
            format!(", counting {}", Symptom::Unanswered.description())
        } else {
            String::new()
        };
        let meanwhile = old_version
            .filter(|_| self.proof == Proof::ClearCut)
            .map(|old| format!(", and {old} still serves it"))
            .unwrap_or_default();
        let past_total = before.served.saturating_add(before.failed);
        format!(
            "{new_version} has failed {requests} for {route}{hangs}. Before, that route failed \
             {} of {past_total}{meanwhile}",
            before.failed
        )
    }
}

impl RouteComparison<'_> {
    /// Returns the worst of the broken routes for which `is_relevant` is true.
    pub fn worst(self, is_relevant: impl Fn(&BrokenRoute) -> bool) -> Option<BrokenRoute> {
        let routes =
            || self.history.routes.routes.iter().filter(|_| !mutant::active(Mutant::RoutesIgnored));
        routes().find(|(_, route)| {
            route.record_for(self.candidate).is_some_and(|record| record.is_failing())
        })?;
        // Among many routes that fail now and then, one will have a streak.
        let flaky_count = routes().filter(|(_, route)| self.past_tally(route).failed > 0).count();
        let broken_routes =
            routes().filter_map(|(name, route)| self.judge(name, route, 1.0 + flaky_count as f64));
        broken_routes
            .filter(is_relevant)
            .max_by_key(|broken| (broken.certainty, broken.proof, broken.failed_count))
    }

    fn past_tally(self, route: &RouteEntry) -> RequestTally {
        if self.previous.is_some() {
            route.total_of_other_deployments(self.candidate)
        } else {
            route.while_working()
        }
    }

    fn judge(self, name: &str, route: &RouteEntry, candidates: f64) -> Option<BrokenRoute> {
        let (record, past_requests) = (
            route.record_for(self.candidate).filter(|it| it.is_failing())?,
            self.past_tally(route),
        );
        let considers_old_release = !mutant::active(Mutant::SharedRouteBlamed);
        let old_record = self
            .previous
            .and_then(|previous| route.record_for(previous))
            .filter(|_| considers_old_release);
        let streak = Vec::from_iter(record.streak(self.from_second));
        let (first_failure, last_failure) = (streak.last()?, streak.first()?);
        let is_alone =
            self.previous.and_then(|previous| self.history.last_second(previous)).is_none_or(
                |last_old_second| last_old_second + OUTAGE_MARGIN_SECONDS < last_failure.at,
            );
        // A single failure just before the previous release lost its traffic may be chance, and no
        // success can follow to clear it.
        let is_shared = |old: &RouteRecord| {
            old.shares_failures(first_failure.at) && (!is_alone || old.streak(0).nth(1).is_some())
        };
        if past_requests.served < KNOWN_SUCCESSES_MIN || old_record.is_some_and(is_shared) {
            return None;
        }
        let failed = record.tally_since(first_failure.at).failed;
        // A streak that follows successes could have begun after any of them.
        let tries = candidates * (1.0 + f64::from(record.total.served));
        let chance = |length, floor| tries * past_requests.chance_of_streak(length, floor);
        if chance(streak.len(), 0.0) > DOUBTFUL_P_MAX {
            return None;
        }
        let old_failure_rate = old_record.map_or(0.0, |old| {
            old.tally_since(first_failure.at.saturating_sub(OUTAGE_MARGIN_SECONDS)).failure_rate()
        });
        let failure_rate_floor =
            self.history.routes.background_failure_rate(&streak).max(old_failure_rate);
        let is_warm = |sample: &RouteSample| {
            sample.at
                >= self.history.warmup_end(
                    (sample.node, self.candidate),
                    self.from_second,
                    Symptom::Unanswered.warmup_seconds(),
                )
        };
        let length = streak.iter().filter(|sample| !sample.has_hung || is_warm(sample)).count();
        let successes = if considers_old_release {
            old_record.map_or(0, |old| old.successes_between(first_failure.at, last_failure.at))
        } else {
            length
        };
        // The hangs of a cold instance can only raise a doubt.
        let (certainty, proof) =
            assess_streak(length, chance(length.max(1), failure_rate_floor), successes, is_alone);
        (certainty > Certainty::Alike).then(|| BrokenRoute {
            certainty,
            proof,
            last_failure: (last_failure.at, last_failure.node),
            is_unserved: record.total.served == 0,
            route: name.to_owned(),
            failed_count: failed,
            has_hung: streak.iter().any(|sample| sample.has_hung),
            past_tally: past_requests,
        })
    }
}

impl RouteHistory {
    /// Returns the failure rate that an outage or a bad server explains. It is the higher of two
    /// rates: that of the other requests during the streak, and that of the streak's servers at any
    /// time.
    fn background_failure_rate(&self, streak: &[&RouteSample]) -> f64 {
        let mut sums = [RequestTally::default(); 2];
        for ((second, node), tally) in &self.known_route_totals {
            let applies_to_sum = [
                streak.iter().any(|sample| sample.at.abs_diff(*second) <= OUTAGE_MARGIN_SECONDS),
                streak.iter().any(|sample| sample.node == *node),
            ];
            sums.iter_mut()
                .zip(applies_to_sum)
                .filter(|(_, is_chosen)| *is_chosen)
                .for_each(|(sum, _)| *sum = sum.plus(*tally));
        }
        let streak_failures = streak
            .iter()
            .map(|sample| sample.tally)
            .fold(RequestTally::default(), RequestTally::plus)
            .failed;
        sums.into_iter()
            .map(|sum| {
                RequestTally { failed: sum.failed.saturating_sub(streak_failures), ..sum }
                    .failure_rate()
            })
            .fold(0.0, f64::max)
    }
}
