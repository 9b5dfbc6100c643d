//! Comparison of a new release with the previous one, in which one bad server does not decide.

use std::collections::BTreeSet;

use super::history::{RequestHistory, Second, Series};
use super::statistics::{Assessment, Certainty, Measure, Period, assess, is_enough};
use crate::agent::requests::RequestCount;
use crate::id::{NodeId, ReleaseId};
use crate::mutant::{self, Mutant};

/// Last seconds of the previous release that show whether an outage had begun before it left.
const LAST_SECONDS: usize = 5;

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
    /// Whether refused requests count as failed, because the site has vanished.
    pub has_vanished: bool,
}

impl Compared {
    /// Returns the worse of both results.
    pub fn certainty(self) -> Certainty {
        self.beside.certainty.max(self.alone.certainty)
    }
}

impl Comparison<'_> {
    /// Compares the releases.
    pub fn run(self) -> Compared {
        let found = self.by_failures();
        let total = |release, from| -> RequestCount {
            self.history
                .totals(from)
                .filter(|((_, it), _)| *it == release)
                .map(|(_, count)| count)
                .sum()
        };
        // A few more 404s are no fault.
        let has_vanished = total(self.release, self.from)
            .has_vanished(self.before + total(self.previous, self.from))
            && self.history.has_lost_users((self.release, self.from), self.previous);
        if found.certainty() == Certainty::Worse
            || !has_vanished
            || mutant::active(Mutant::RefusalsIgnored)
        {
            return found;
        }
        let strict =
            Comparison { history: &self.history.strict(), before: self.before.strict(), ..self }
                .by_failures();
        if strict.certainty() > found.certainty() {
            Compared { has_vanished, ..strict }
        } else {
            found
        }
    }

    fn by_failures(self) -> Compared {
        let old = self.history.series(0, |_, release| release == self.previous);
        let tried = self
            .history
            .totals(self.from)
            .filter(|((_, it), count)| *it == self.release && count.total() > 0);
        let mut tried: Vec<_> = tried.map(|((node, _), count)| (count, node)).collect();
        let nodes =
            |tried: &[(RequestCount, NodeId)]| tried.iter().map(|(_, node)| *node).collect();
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
                found.certainty = found.certainty.min(rest.certainty.max(Certainty::Suspect));
            }
        }
        found
    }

    /// Judges the release by its requests on these servers.
    fn on(self, nodes: &BTreeSet<NodeId>, old: &Series) -> Compared {
        let mut new =
            self.history.series(self.from, |node, it| it == self.release && nodes.contains(&node));
        let alone = periods_of(
            new.split_off(&old.keys().next_back().map_or(0, |last| last + 1)).into_values(),
        );
        let beside = paired(new.into_iter(), |second, _| {
            let others = old.get(&second).copied().unwrap_or_default();
            match mutant::active(Mutant::SharedErrorsBlamed) {
                true => RequestCount::new(others.total(), 0),
                false => others,
            }
        });
        let last = periods_of(old.values().rev().take(LAST_SECONDS).rev().copied());
        let at_the_end = assess(&last, Measure::Earlier(self.before));
        // A leader that was elected just before the rollout has seen no earlier requests.
        let lately: RequestCount = old.values().copied().sum();
        let usual = if lately.total() > self.before.total() { lately } else { self.before };
        let earlier = Measure::Earlier(if at_the_end.certainty > Certainty::Alike {
            at_the_end.tried
        } else {
            usual
        });
        Compared {
            beside: assess(&beside, Measure::Others),
            alone: assess(&alone, earlier),
            is_enough: is_enough(&beside, Measure::Others) || is_enough(&alone, earlier),
            has_vanished: false,
        }
    }

    /// Returns whether a server had stood out with the previous release already, and has not got much worse.
    fn was_as_bad(self, node: NodeId, now: RequestCount, old: &Series) -> bool {
        let own = self.history.seconds((node, self.previous), 0);
        let others =
            |second, own| old.get(&second).and_then(|all| all.without(own)).unwrap_or_default();
        let periods = paired(own, others);
        let past = assess(&periods, Measure::Others);
        let since = assess(
            &periods_of(self.history.seconds((node, self.release), self.from).map(|(_, it)| it)),
            Measure::Earlier(past.tried),
        );
        now.failed > 0 && past.certainty == Certainty::Worse && since.certainty < Certainty::Worse
    }
}

/// Returns a period for each second with requests.
pub fn periods_of(seconds: impl Iterator<Item = RequestCount>) -> Vec<Period> {
    seconds
        .filter(|it| it.total() > 0)
        .map(|tried| Period { tried, others: RequestCount::default() })
        .collect()
}

/// Joins seconds to the shortest periods that have requests on both sides. Only those tell anything.
fn paired(
    tried: impl Iterator<Item = (Second, RequestCount)>,
    others: impl Fn(Second, RequestCount) -> RequestCount,
) -> Vec<Period> {
    let (mut periods, mut open) = (Vec::new(), Period::default());
    for (second, count) in tried {
        open = Period { tried: open.tried + count, others: open.others + others(second, count) };
        if open.tried.total() > 0 && open.others.total() > 0 {
            periods.push(core::mem::take(&mut open));
        }
    }
    periods
}
