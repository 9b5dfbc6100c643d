//! Results of one route on one release, and their streak: the latest consecutive seconds in which
//! every request failed.

use std::collections::VecDeque;

use crate::requests::history::Second;
use baton_base::id::NodeId;

/// How many of the latest seconds with requests are kept.
const SAMPLES_MAX: usize = 24;

/// The totals are halved above this many successes, so that they follow the recent past.
const TOTAL_MAX: u32 = 400;

/// Seconds for which a single failure may be the beginning of an outage.
const OUTAGE_ONSET_SECONDS: u64 = 10;

#[derive(Clone, Copy, Debug, Default)]
pub struct RequestTally {
    pub served: u32,
    pub failed: u32,
}

/// Requests of one second. Failures come in clusters, so they count as a single observation.
#[derive(Clone, Copy, Debug)]
pub struct RouteSample {
    pub at: Second,
    pub tally: RequestTally,
    /// Server of the last request.
    pub node: NodeId,
    /// Whether all failures were hangs.
    pub has_hung: bool,
}

/// Results of a route with one release.
#[derive(Clone, Debug, Default)]
pub struct RouteRecord {
    pub total: RequestTally,
    /// Total at the last success.
    pub(super) while_working: RequestTally,
    samples: VecDeque<RouteSample>,
    pub(super) refusals: Refusals,
}

/// Responses with 404 or 405. They are normal on many routes, so they are no failures.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Refusals {
    pub(super) count: u32,
    /// Number of seconds that had any, because one client can send many at once.
    pub(super) seconds: u32,
    pub(super) last_at: Second,
    pub(super) last_status: u16,
}

impl Refusals {
    pub(super) fn add(&mut self, now: Second, status: u16, count: u32) {
        let seconds = self.seconds.saturating_add((self.count == 0 || now != self.last_at).into());
        *self = Self {
            count: self.count.saturating_add(count),
            seconds,
            last_at: now,
            last_status: status,
        };
    }
}

impl RequestTally {
    pub(super) fn plus(self, other: Self) -> Self {
        Self {
            served: self.served.saturating_add(other.served),
            failed: self.failed.saturating_add(other.failed),
        }
    }

    pub(super) fn failure_rate(self) -> f64 {
        f64::from(self.failed) / (f64::from(self.failed) + f64::from(self.served)).max(1.0)
    }

    /// Returns the chance that the next `length` requests all fail, if each does so with a chance
    /// of at least `floor`. Each failure makes the next one more likely, as the true share is
    /// unknown (the beta-binomial distribution with Jeffreys' prior).
    pub fn chance_of_streak(self, length: usize, floor: f64) -> f64 {
        let next_failure_chance = |streak_so_far: usize| {
            let failed = f64::from(self.failed) + streak_so_far as f64;
            ((failed + 0.5) / (failed + f64::from(self.served) + 1.0)).max(floor)
        };
        (0..length).map(next_failure_chance).product()
    }
}

impl RouteRecord {
    pub fn add(&mut self, sample: RouteSample) {
        self.total = self.total.plus(sample.tally);
        if self.total.served > TOTAL_MAX {
            self.total =
                RequestTally { served: self.total.served / 2, failed: self.total.failed / 2 };
        }
        if sample.tally.served > 0 {
            self.while_working = self.total;
        }
        match self.samples.back_mut().filter(|last| last.at == sample.at) {
            Some(last) => {
                *last = RouteSample {
                    tally: last.tally.plus(sample.tally),
                    has_hung: last.has_hung && sample.has_hung,
                    ..sample
                }
            }
            None => self.samples.push_back(sample),
        }
        self.samples.drain(..self.samples.len().saturating_sub(SAMPLES_MAX));
    }

    pub(super) fn last_used_at(&self) -> Second {
        self.samples.back().map_or(0, |last| last.at).max(self.refusals.last_at)
    }

    /// Whether nothing was served in the last second with requests.
    pub fn is_failing(&self) -> bool {
        self.samples.back().is_some_and(|last| last.tally.served == 0)
    }

    /// Whether this release shares failures that another one has had since the second `first`.
    pub fn shares_failures(&self, first: Second) -> bool {
        self.streak(0).nth(1).is_some()
            || self.streak(first.saturating_sub(OUTAGE_ONSET_SECONDS)).next().is_some()
    }

    /// Returns the samples from the second `from` on, the latest first.
    pub fn samples_since(&self, from: Second) -> impl Iterator<Item = &RouteSample> {
        self.samples.iter().rev().take_while(move |sample| sample.at >= from)
    }

    /// Returns the samples from the second `from` on that follow the last success, the latest
    /// first.
    pub fn streak(&self, from: Second) -> impl Iterator<Item = &RouteSample> {
        self.samples_since(from).take_while(|sample| sample.tally.served == 0)
    }

    /// Returns the requests from the second `from` on.
    pub fn tally_since(&self, from: Second) -> RequestTally {
        self.samples_since(from)
            .map(|sample| sample.tally)
            .fold(RequestTally::default(), RequestTally::plus)
    }

    /// Counts the seconds without a failure between `first` and `last`. Only these rule out an
    /// outage that spans the whole interval.
    pub fn successes_between(&self, first: Second, last: Second) -> usize {
        self.samples_since(first + 1)
            .filter(|sample| sample.at < last && sample.tally.failed == 0)
            .count()
    }
}
