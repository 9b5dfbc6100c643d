//! Whether a route that has worked, and now only fails, speaks against a release. `docs/decisions/0022-routes.md` gives the reasons.

use super::history::{KNOWN_FROM, Route, RouteHistory};
use super::streak::{Record, Sample, Tally};
use crate::coordinator::errors::history::{RequestHistory, Second};
use crate::coordinator::errors::statistics::Certainty;
use crate::coordinator::errors::symptom::Symptom;
use baton_base::id::{NodeId, ReleaseId};
use baton_base::mutant::{self, Mutant};

/// Chances of a streak up to which it is a doubt, a suspicion, and no accident.
const DOUBTFUL: f64 = 0.2;
const SUSPECT: f64 = 0.01;
const CERTAIN: f64 = 0.001;

/// Seconds with failures from which a streak is suspect; certain beside the previous release; and certain without it.
pub(in crate::coordinator) const SUSPECT_FROM: usize = 3;
const CERTAIN_FROM: usize = 4;
pub(in crate::coordinator) const CERTAIN_ALONE_FROM: usize = 8;

/// Seconds around a streak in which the other routes show an outage.
const AROUND: u64 = 1;

/// Weight of one failing route, or of the failing visits of the real site.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Case {
    /// Result.
    pub certainty: Certainty,
    /// Evidence from the previous release.
    pub control: Control,
}

/// Answers of the previous release to the same requests, since the new one has begun to fail them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Control {
    /// No success lies between two of those failures.
    #[default]
    Missing,
    /// Some success does.
    Works,
}

/// Route that speaks against a release.
#[derive(Clone, Debug)]
pub struct BrokenRoute {
    /// Weight of the failures.
    pub case: Case,
    /// Second and server of the last one.
    pub last: (Second, NodeId),
    is_unserved: bool,
    route: String,
    failed: u32,
    has_hung: bool,
    before: Tally,
}

/// Question to the routes of a group.
#[derive(Clone, Copy, Debug)]
pub struct RouteComparison<'a> {
    /// Requests of the group.
    pub history: &'a RequestHistory,
    /// Release that is judged.
    pub release: ReleaseId,
    /// Release that it replaces; `None` asks whether a route is broken, whatever the cause.
    pub previous: Option<ReleaseId>,
    /// First second that counts.
    pub from: Second,
}

impl Case {
    /// Weighs failures in `length` seconds, which have this `chance`, and between which the previous release has had `successes`.
    pub(in crate::coordinator) fn of(
        length: usize,
        chance: f64,
        successes: usize,
        is_alone: bool,
    ) -> Self {
        let needed = match successes {
            2.. => CERTAIN_FROM,
            0 if !is_alone => usize::MAX,
            _ => CERTAIN_ALONE_FROM,
        };
        let certainty = match chance {
            ..=CERTAIN if length >= needed => Certainty::Worse,
            ..=SUSPECT if length >= SUSPECT_FROM => Certainty::Suspect,
            ..=DOUBTFUL => Certainty::Doubtful,
            _ => Certainty::Alike,
        };
        Self { certainty, control: if successes > 0 { Control::Works } else { Control::Missing } }
    }
}

impl BrokenRoute {
    /// Whether the release has failed the route from its first request on. A single user who leaves is no sign of that.
    pub fn has_never_worked(&self) -> bool {
        self.is_unserved && (!self.has_hung || self.case.certainty >= Certainty::Suspect)
    }

    /// Describes the failures. `new` names the release, and `old` the previous one while that has users.
    pub fn in_words(&self, new: &str, old: Option<&str>) -> String {
        let Self { route, failed, before, .. } = self;
        let requests = if *failed == 1 {
            "the last request".to_owned()
        } else {
            format!("{failed} requests in a row")
        };
        let hangs = if self.has_hung {
            format!(", counting {}", Symptom::Unanswered.in_words())
        } else {
            String::new()
        };
        let meanwhile = old
            .filter(|_| self.case.control == Control::Works)
            .map(|old| format!(", and {old} still serves it"))
            .unwrap_or_default();
        let all = before.served.saturating_add(before.failed);
        format!(
            "{new} has failed {requests} for {route}{hangs}. Before, that route failed {} of {all}{meanwhile}",
            before.failed
        )
    }
}

impl RouteComparison<'_> {
    /// Returns the worst of the broken routes that `matter`.
    pub fn worst(self, matter: impl Fn(&BrokenRoute) -> bool) -> Option<BrokenRoute> {
        let routes =
            || self.history.routes.routes.iter().filter(|_| !mutant::active(Mutant::RoutesIgnored));
        routes().find(|(_, route)| route.with(self.release).is_some_and(|own| own.is_failing()))?;
        // Among many routes that fail now and then, one will have a streak.
        let flaky = routes().filter(|(_, route)| self.past(route).failed > 0).count();
        let broken =
            routes().filter_map(|(name, route)| self.judge(name, route, 1.0 + flaky as f64));
        broken.filter(matter).max_by_key(|broken| (broken.case, broken.failed))
    }

    fn past(self, route: &Route) -> Tally {
        if self.previous.is_some() { route.before(self.release) } else { route.while_working() }
    }

    fn judge(self, name: &str, route: &Route, candidates: f64) -> Option<BrokenRoute> {
        let (own, before) =
            (route.with(self.release).filter(|own| own.is_failing())?, self.past(route));
        let is_fair = !mutant::active(Mutant::SharedRouteBlamed);
        let old = self.previous.and_then(|previous| route.with(previous)).filter(|_| is_fair);
        let streak = Vec::from_iter(own.streak(self.from));
        let (first, last) = (streak.last()?, streak.first()?);
        let is_alone = self
            .previous
            .and_then(|previous| self.history.last_second(previous))
            .is_none_or(|left| left + AROUND < last.at);
        // A single failure just before the previous release has left may be chance, and no success can follow it.
        let is_shared = |old: &Record| {
            old.fails_alike(first.at) && (!is_alone || old.streak(0).nth(1).is_some())
        };
        if before.served < KNOWN_FROM || old.is_some_and(is_shared) {
            return None;
        }
        let failed = own.tally_since(first.at).failed;
        // A streak that follows successes could have begun after any of them.
        let tries = candidates * (1.0 + f64::from(own.total.served));
        let chance = |length, floor| tries * before.chance_of_streak(length, floor);
        if chance(streak.len(), 0.0) > DOUBTFUL {
            return None;
        }
        let beside =
            old.map_or(0.0, |old| old.tally_since(first.at.saturating_sub(AROUND)).share());
        let floor = self.history.routes.other_causes(&streak).max(beside);
        let is_warm = |sample: &Sample| {
            sample.at
                >= self.history.warm_from(
                    (sample.node, self.release),
                    self.from,
                    Symptom::Unanswered.excused_for(),
                )
        };
        let length = streak.iter().filter(|sample| !sample.has_hung || is_warm(sample)).count();
        let successes = if is_fair {
            old.map_or(0, |old| old.successes_between(first.at, last.at))
        } else {
            length
        };
        // The hangs of a cold instance can only raise a doubt.
        let case = Case::of(length, chance(length.max(1), floor), successes, is_alone);
        (case.certainty > Certainty::Alike).then(|| BrokenRoute {
            case,
            last: (last.at, last.node),
            is_unserved: own.total.served == 0,
            route: name.to_owned(),
            failed,
            has_hung: streak.iter().any(|sample| sample.has_hung),
            before,
        })
    }
}

impl RouteHistory {
    /// Returns the share of failures that an outage or a bad server explains: that of the other requests in the seconds of a streak,
    /// or that of its servers at any time.
    fn other_causes(&self, streak: &[&Sample]) -> f64 {
        let mut sums = [Tally::default(); 2];
        for ((second, node), tally) in &self.known {
            let chosen = [
                streak.iter().any(|sample| sample.at.abs_diff(*second) <= AROUND),
                streak.iter().any(|sample| sample.node == *node),
            ];
            sums.iter_mut()
                .zip(chosen)
                .filter(|(_, is_chosen)| *is_chosen)
                .for_each(|(sum, _)| *sum = sum.plus(*tally));
        }
        let own =
            streak.iter().map(|sample| sample.tally).fold(Tally::default(), Tally::plus).failed;
        sums.into_iter()
            .map(|sum| Tally { failed: sum.failed.saturating_sub(own), ..sum }.share())
            .fold(0.0, f64::max)
    }
}
