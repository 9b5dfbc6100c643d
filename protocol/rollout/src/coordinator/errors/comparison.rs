//! Comparison of a new release with the previous one, in which one bad server does not decide.

use std::collections::BTreeSet;

use super::few;
use super::history::{RequestHistory, Second, Series};
use super::hold::DOUBT_HOLDS_FOR;
use super::statistics::{Assessment, Certainty, Measure, Period, assess, is_enough, matters};
use super::symptom::Symptom;
use super::usual::{recovery, usual};
use crate::agent::requests::RequestCount;
use crate::coordinator::routes::judgment::{BrokenRoute, Case, Control, RouteComparison};
use baton_base::collect::CollectTree as _;
use baton_base::id::{NodeId, ReleaseId};
use baton_base::mutant::{self, Mutant};

/// Last seconds of the previous release that show whether an outage had begun before it left: a large one, and a small one.
const LAST_SECONDS: [usize; 2] = [5, 30];

/// Last seconds of a release in which a symptom must still show, and those in which it must prevail.
const PRESENT_SECONDS: u64 = 5;
const RECENT_SECONDS: u64 = 60;

/// Requests of a server below which no test can tell whether it has stood out.
const FEW_REQUESTS: u64 = 100;

/// Score from which failures have ended, if no previous release is left to compare with.
const RECOVERED: f64 = 5.0;

/// Connections that may stay open on any release.
const LINGERING_MAX: u64 = 4;

/// Question to the history of a group.
#[derive(Clone, Copy, Debug)]
pub struct Comparison<'a> {
    /// Requests of the group.
    pub history: &'a RequestHistory,
    /// Release that is judged.
    pub release: ReleaseId,
    /// Release that it replaces.
    pub previous: ReleaseId,
    /// Requests before the rollout.
    pub before: RequestCount,
    /// First second that counts.
    pub from: Second,
    /// Whether a visit has seen a reason for which the release answers with more redirects.
    pub redirects_are_meant: bool,
}

/// Answer to a [`Comparison`].
#[derive(Clone, Copy, Debug, Default)]
pub struct Compared {
    /// Result for the time in which both releases had users.
    pub beside: Assessment,
    /// Result for the time since the previous release has none.
    pub alone: Assessment,
    /// Whether a release that fails every request would have been noticed.
    pub is_enough: bool,
    /// Symptom that counts as a failure in these results.
    pub symptom: Option<Symptom>,
    /// Result for the worst single route, or for the real site.
    pub single: Case,
    /// Whether unusually many requests wait for the release.
    pub lingers: bool,
}

impl Compared {
    /// Returns the worst of the results.
    pub fn certainty(self) -> Certainty {
        self.beside.certainty.max(self.alone.certainty).max(self.single.certainty)
    }

    /// Whether the previous release has served at the same time in which the new one has failed clearly more. If a suspicion
    /// has `expired`, it is enough that one has served each request, and the other none.
    pub fn is_proven(self, expired: bool) -> bool {
        let Assessment { certainty, tried, measure, .. } = self.beside;
        let is_plain =
            tried.served == 0 && tried.failed > 2 && measure.failed == 0 && measure.served > 2;
        let needed = if expired { Certainty::Suspect } else { Certainty::Worse };
        certainty == Certainty::Worse
            || (certainty >= needed && is_plain)
            || (self.single.certainty >= needed && self.single.control == Control::Works)
    }
}

impl Comparison<'_> {
    /// Compares the releases.
    pub fn run(self) -> Compared {
        let mut found = self.by_failures();
        let (new, old) = (self.total(self.release, self.from), self.total(self.previous, 0));
        let beside = self.total(self.previous, self.from);
        for symptom in Symptom::ALL {
            let other = (found.certainty() < Certainty::Worse)
                .then(|| self.by_symptom(symptom, [new, beside]));
            if let Some(other) = other.flatten().filter(|it| it.certainty() > found.certainty()) {
                found = Compared { symptom: Some(symptom), ..other };
            }
        }
        // The streams of a drained server have moved to the previous release, and come back.
        let most = new.total().max(old.details.lingering.saturating_mul(4)).max(LINGERING_MAX);
        let stalled = self.history.stalls.unusual(self.release, self.from);
        Compared {
            lingers: stalled.map_or(new.details.lingering > most, |count| count > 0),
            ..found
        }
    }

    /// Returns the worst route that speaks against the release `now`. A doubt ends if nobody asks for its route again.
    pub fn by_routes(self, now: Second) -> Option<BrokenRoute> {
        let Self { history, release, previous, from, .. } = self;
        RouteComparison { history, release, previous: Some(previous), from }.worst(|broken| {
            broken.case.certainty > Certainty::Doubtful || now < broken.last.0 + DOUBT_HOLDS_FOR
        })
    }

    fn total(self, release: ReleaseId, from: Second) -> RequestCount {
        self.history.warm((release, from), 0, from)
    }

    /// Compares the releases with a symptom as a failure, if it prevails. The counts are those of both since the first second.
    fn by_symptom(self, symptom: Symptom, [new, beside]: [RequestCount; 2]) -> Option<Compared> {
        let (history, since) = (self.history, (self.release, self.from));
        let (usual, last) = (self.before + beside, history.last_second(self.release)?);
        let counts = match symptom {
            Symptom::Refused => !mutant::active(Mutant::RefusalsIgnored),
            Symptom::Redirected => !self.redirects_are_meant,
            // HAProxy takes long polls for unanswered while their number grows. So it did on the previous release, during the drain.
            Symptom::Unanswered => {
                new.details.unanswered / 2 >= beside.details.unanswered
                    && !mutant::active(Mutant::HangsIgnored)
            }
            Symptom::Slow => true,
        };
        let last_seconds =
            |excused, seconds| history.warm(since, excused, (last + 1).saturating_sub(seconds));
        let (present, recent) = (last_seconds(0, PRESENT_SECONDS), last_seconds(0, RECENT_SECONDS));
        // On a quiet site, the last seconds may have no request.
        let latest = if symptom.as_failures(present).total() > 0 { present } else { recent };
        if !counts
            || !symptom.prevails(if symptom.excused_for() > 0 { latest } else { recent }, usual)
            || (symptom == Symptom::Refused && !history.has_lost_users(since, self.previous))
        {
            return None;
        }
        let before = symptom.as_failures(self.before);
        let mut found =
            Comparison { history: &history.by(symptom, since), before, ..self }.by_failures();
        if symptom.excused_for() > 0 {
            if !symptom.prevails(last_seconds(symptom.excused_for(), RECENT_SECONDS), usual) {
                found = Compared::default();
            }
            if found.certainty() == Certainty::Alike {
                let (tried, measure) = (symptom.as_failures(latest), symptom.as_failures(usual));
                found.alone =
                    Assessment { certainty: Certainty::Doubtful, tried, measure, has_ended: false };
            }
        }
        Some(found)
    }

    fn by_failures(self) -> Compared {
        let old = self.history.series(0, |_, release| release == self.previous);
        let tried = self
            .history
            .totals(self.from)
            .filter(|((_, it), count)| *it == self.release && count.total() > 0);
        let mut tried: Vec<_> = tried.map(|((node, _), count)| (count, node)).collect();
        let nodes =
            |tried: &[(RequestCount, NodeId)]| tried.iter().map(|(_, node)| *node).collect_set();
        let all = self.on(&nodes(&tried), &old);
        if all.certainty() == Certainty::Alike {
            return all;
        }
        tried.retain(|(count, node)| !self.was_as_bad(*node, *count, &old));
        let mut found = Compared { is_enough: all.is_enough, ..self.on(&nodes(&tried), &old) };
        if tried.len() > 1 {
            // A bad release fails on every server. If the others do well without the worst one, that server is the cause.
            tried.sort_by_key(|(count, _)| count.failed);
            tried.pop();
            let rest = self.on(&nodes(&tried), &old);
            for (found, rest) in [(&mut found.beside, rest.beside), (&mut found.alone, rest.alone)]
            {
                let of_one = if found.has_ended { Certainty::Alike } else { Certainty::Suspect };
                found.certainty = found.certainty.min(rest.certainty.max(of_one));
            }
        }
        found
    }

    /// Judges the release by its requests on these servers.
    fn on(self, nodes: &BTreeSet<NodeId>, old: &Series) -> Compared {
        let mut new =
            self.history.series(self.from, |node, it| it == self.release && nodes.contains(&node));
        let all = plain(new.values().copied().sum());
        let mut alone = new.split_off(&old.keys().next_back().map_or(0, |last| last + 1));
        // Failures that have ended on all servers were an outage.
        let alone = periods_of(alone.split_off(&recovery(&alone, RECOVERED)).into_values());
        let first = new.keys().next().copied().unwrap_or(Second::MAX);
        old.range(first..).for_each(|(second, _)| _ = new.entry(*second).or_default());
        let beside = paired(new.into_iter(), |second, _| {
            let others = old.get(&second).copied().unwrap_or_default();
            match mutant::active(Mutant::SharedErrorsBlamed) {
                true => RequestCount::new(others.total(), 0),
                false => others,
            }
        });
        let at_the_end = LAST_SECONDS.into_iter().find_map(|seconds| {
            let found = assess(
                &periods_of(old.values().rev().take(seconds).rev().copied()),
                Measure::Earlier(self.before),
            );
            (found.certainty >= Certainty::Suspect && !found.has_ended).then_some(found.tried)
        });
        // A leader that was elected just before the rollout has seen no earlier requests.
        let lately = if alone.is_empty() { self.before } else { usual(old) };
        let usual = match at_the_end {
            Some(outage) => outage,
            _ if lately.total() > self.before.total() => lately,
            _ => self.before,
        };
        let worse = |periods: &[Period], measure| {
            let (of_many, of_few) = (assess(periods, measure), few::assess(periods, usual));
            if of_few.certainty > of_many.certainty { of_few } else { of_many }
        };
        let earlier = Measure::Earlier(usual);
        let mut found = Compared {
            beside: worse(&beside, Measure::Others),
            alone: worse(&alone, earlier),
            is_enough: is_enough(&beside, Measure::Others) || is_enough(&alone, earlier),
            ..Compared::default()
        };
        // No further request can settle a suspicion from the time with the previous release.
        if !alone.is_empty() && found.beside.certainty < Certainty::Worse {
            found.beside.certainty = found.beside.certainty.min(Certainty::Doubtful);
        }
        // A release that has not served anyone has proved nothing, also if others fail meanwhile.
        if all.served == 0 && all.failed > 0 && self.before.share() <= 0.25 {
            let certainty = if all.failed > 2 { Certainty::Suspect } else { Certainty::Doubtful };
            if certainty > found.certainty() {
                found.alone =
                    Assessment { certainty, tried: all, measure: self.before, has_ended: false };
            }
        }
        found
    }

    /// Returns whether a server had stood out with the previous release already, and has not got much worse.
    fn was_as_bad(self, node: NodeId, now: RequestCount, old: &Series) -> bool {
        let own = self.history.seconds((node, self.previous), 0);
        let others =
            |second, own| old.get(&second).and_then(|all| all.without(own)).unwrap_or_default();
        let periods = paired(own, others);
        let past = assess(&periods, Measure::Others);
        let own_now = || self.history.seconds((node, self.release), self.from).map(|(_, it)| it);
        let since = assess(&periods_of(own_now()), Measure::Earlier(past.tried));
        // On a quiet site, a few failures are all that a bad server can show.
        let all: RequestCount =
            self.history.seconds((node, self.previous), 0).map(|(_, it)| it).sum();
        let rest = old.values().copied().sum::<RequestCount>().without(all).unwrap_or_default();
        let stands_out = matters(all, rest) && all.total() < FEW_REQUESTS;
        let may_be =
            || assess(&periods_of(own_now()), Measure::Earlier(all)).certainty < Certainty::Suspect;
        now.failed > 0
            && ((past.certainty == Certainty::Worse && since.certainty < Certainty::Worse)
                || ((stands_out || past.certainty >= Certainty::Suspect) && may_be()))
    }
}

/// Returns requests that either fail or do not. Without the unanswered ones, the usual failures would be a large share on a cold instance.
fn plain(count: RequestCount) -> RequestCount {
    RequestCount::new(count.served.saturating_add(count.details.unanswered), count.failed)
}

/// Returns a period for each second with requests.
pub fn periods_of(seconds: impl Iterator<Item = RequestCount>) -> Vec<Period> {
    seconds
        .map(plain)
        .filter(|it| it.total() > 0)
        .map(|tried| Period { tried, others: RequestCount::default() })
        .collect()
}

/// Joins seconds to the shortest periods that have requests on both sides. The last one may still lack those of the others.
fn paired(
    tried: impl Iterator<Item = (Second, RequestCount)>,
    others: impl Fn(Second, RequestCount) -> RequestCount,
) -> Vec<Period> {
    let (mut periods, mut open) = (Vec::new(), Period::default());
    for (second, count) in tried {
        open = Period {
            tried: open.tried + plain(count),
            others: open.others + plain(others(second, count)),
        };
        if open.tried.total() > 0 && open.others.total() > 0 {
            periods.push(core::mem::take(&mut open));
        }
    }
    periods.extend((open.tried.total() > 0).then_some(open));
    periods
}
