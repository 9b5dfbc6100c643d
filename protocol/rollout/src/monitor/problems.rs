//! Course of problems: since when each exists, and which beginnings and ends have lasted long enough to tell people.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use baton_base::time::UnixTime;

/// Seconds after which a second sighting confirms a problem.
pub const CONFIRMED_AFTER: u64 = 8;

/// Seconds for which a problem, or its absence, must last before people are notified.
const LASTING_AFTER: u64 = 28;

/// Problems that are tracked. Further ones have no beginning, and cause no notification.
const TRACKED_MAX: usize = 256;

/// Problems of the mesh, by their ids.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tracker<P>(BTreeMap<String, Tracked<P>>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Tracked<P> {
    problem: P,
    since: UnixTime,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Stage {
    Sighted,
    Confirmed,
    Lasting,
    /// The problem has lasted, and has not been seen since this time.
    Gone(UnixTime),
}

/// Lasting changes of the list. Each problem comes with its beginning.
#[derive(Debug, PartialEq, Eq)]
pub struct Changes<P> {
    /// Problems that have lasted.
    pub begun: Vec<(P, UnixTime)>,
    /// Problems that had lasted, and have stayed away.
    pub ended: Vec<(P, UnixTime)>,
}

impl<P> Default for Tracker<P> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<P: Clone> Tracker<P> {
    /// Takes the problems of one look at the mesh. A problem neither begins nor ends while it `is_obscured`, as on a server that
    /// does not answer.
    pub fn observe(
        &mut self,
        now: UnixTime,
        mut present: BTreeMap<String, P>,
        is_obscured: impl Fn(&P) -> bool,
    ) -> Changes<P> {
        let mut changes = Changes { begun: Vec::new(), ended: Vec::new() };
        // The clock of a new leader may be behind.
        let has_passed = |seconds: u64, since: UnixTime| now.0.abs_diff(since.0) >= seconds;
        self.0.retain(|id, Tracked { problem, since, stage }| {
            let seen = present.remove(id);
            *stage = match (*stage, seen) {
                (Stage::Sighted | Stage::Confirmed, None) => return false,
                (Stage::Lasting | Stage::Gone(_), Some(_)) => Stage::Lasting,
                (_, None) if is_obscured(problem) => Stage::Lasting,
                (Stage::Lasting, None) => Stage::Gone(now),
                (Stage::Gone(at), None) if has_passed(LASTING_AFTER, at) => {
                    changes.ended.push((problem.clone(), *since));
                    return false;
                }
                (_, Some(seen)) if has_passed(LASTING_AFTER, *since) && !is_obscured(&seen) => {
                    changes.begun.push((seen.clone(), *since));
                    *problem = seen;
                    Stage::Lasting
                }
                (_, Some(_)) if has_passed(CONFIRMED_AFTER, *since) => Stage::Confirmed,
                (same, _) => same,
            };
            true
        });
        let room = TRACKED_MAX.saturating_sub(self.0.len());
        let sighted = |(id, problem)| (id, Tracked { problem, since: now, stage: Stage::Sighted });
        self.0.extend(present.into_iter().take(room).map(sighted));
        changes
    }

    /// Returns when a problem was first seen.
    pub fn since(&self, id: &str) -> Option<UnixTime> {
        self.0.get(id).map(|tracked| tracked.since)
    }

    /// Returns whether a second look has found a problem again.
    pub fn is_confirmed(&self, id: &str) -> bool {
        self.0.get(id).is_some_and(|tracked| tracked.stage != Stage::Sighted)
    }
}

/// Status with which a site usually answers under one release.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsualStatus(pub Option<u16>);

impl UsualStatus {
    /// Learns of an answer: the first one is the usual one, until one works.
    pub fn observe(&mut self, status: u16) {
        if status < 400 || (status < 500 && self.0.is_none()) {
            self.0 = Some(status);
        }
    }

    /// Returns whether an answer turns users away who should get in. A service may well refuse a bare address, but not its domain.
    pub fn is_refusal(self, status: u16, is_for_domain: bool) -> bool {
        match status {
            401 | 429 => false,
            400 | 421 => is_for_domain || self.0.is_some_and(|usual| usual != status),
            402..500 => self.0.is_some_and(|usual| usual < 400),
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Looks every 10 s: `x` finds the problem, `.` does not, and `?` cannot. Returns `B` for a beginning, and `E` for an end.
    fn told(looks: &str) -> String {
        let mut tracker = Tracker::default();
        let look = |(sign, at): (char, u64)| {
            let present = BTreeMap::from_iter((sign == 'x').then(|| ("disk".to_owned(), ())));
            let changes = tracker.observe(UnixTime(at * 10), present, |()| sign == '?');
            match (changes.begun.len(), changes.ended.len()) {
                (0, 0) => '.',
                (1, 0) => 'B',
                (0, 1) => 'E',
                _ => '!',
            }
        };
        looks.chars().zip(0..).map(look).collect()
    }

    #[test]
    fn only_lasting_changes_are_told_and_each_once() {
        assert_eq!(told("xxx.xxx...."), "...........");
        assert_eq!(told("xxxxx..x....."), "...B.......E.");
    }

    #[test]
    fn the_silence_of_a_server_does_not_end_its_problem() {
        assert_eq!(told("xxxx.?????x...."), "...B..........E");
    }

    #[test]
    fn only_a_change_for_the_worse_is_a_refusal() {
        for (answers, is_for_domain, is_refusal) in [
            ([404, 404], true, false),
            ([200, 401], true, false),
            ([502, 403], true, false),
            ([400, 400], false, false),
            ([400, 400], true, true),
            ([404, 400], false, true),
            ([200, 404], false, true),
        ] {
            let mut usual = UsualStatus::default();
            answers.into_iter().for_each(|status| usual.observe(status));
            assert_eq!(usual.is_refusal(answers[1], is_for_domain), is_refusal, "{answers:?}");
        }
    }
}
