//! Tracks since when each problem exists, and debounces notifications: the start or end of a
//! problem is reported only after it has lasted.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use baton_base::time::UnixTime;

/// Seconds after which a problem that is still present counts as confirmed.
pub const CONFIRM_DELAY_SECS: u64 = 8;

/// Seconds for which a problem, or its absence, must last before admins are notified.
const NOTIFY_DELAY_SECS: u64 = 28;

/// Maximum number of tracked problems. Any others have no start time, and cause no notification.
const TRACKED_MAX: usize = 256;

/// Problems of the mesh, by their ids.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProblemTracker<P>(BTreeMap<String, TrackedProblem<P>>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct TrackedProblem<P> {
    problem: P,
    since: UnixTime,
    #[serde(rename = "stage")]
    state: ProblemState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum ProblemState {
    /// One poll has found the problem.
    Sighted,
    /// The problem was still there after `CONFIRM_DELAY_SECS`.
    Confirmed,
    /// The problem has lasted for `NOTIFY_DELAY_SECS`, and was reported.
    Lasting,
    /// The problem has lasted, and has not been seen since this time.
    Gone(UnixTime),
}

/// Changes that have lasted long enough to report. Each problem comes with its start time.
#[derive(Debug, PartialEq, Eq)]
pub struct ProblemChanges<P> {
    /// Problems that have lasted.
    pub started: Vec<(P, UnixTime)>,
    /// Problems that had lasted, and have stayed away.
    pub ended: Vec<(P, UnixTime)>,
}

impl<P> Default for ProblemTracker<P> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<P: Clone> ProblemTracker<P> {
    /// Records the problems that one poll of the mesh has found. A problem neither starts nor ends
    /// while it `is_obscured`, for example because its server is unreachable.
    pub fn observe(
        &mut self,
        now: UnixTime,
        mut current: BTreeMap<String, P>,
        is_obscured: impl Fn(&P) -> bool,
    ) -> ProblemChanges<P> {
        let mut changes = ProblemChanges { started: Vec::new(), ended: Vec::new() };
        // The clock of a new leader may be behind.
        let has_passed = |seconds: u64, since: UnixTime| now.0.abs_diff(since.0) >= seconds;
        self.0.retain(|id, TrackedProblem { problem, since, state: stage }| {
            let current_problem = current.remove(id);
            *stage = match (*stage, current_problem) {
                (ProblemState::Sighted | ProblemState::Confirmed, None) => return false,
                (ProblemState::Lasting | ProblemState::Gone(_), Some(_)) => ProblemState::Lasting,
                (_, None) if is_obscured(problem) => ProblemState::Lasting,
                (ProblemState::Lasting, None) => ProblemState::Gone(now),
                (ProblemState::Gone(at), None) if has_passed(NOTIFY_DELAY_SECS, at) => {
                    changes.ended.push((problem.clone(), *since));
                    return false;
                }
                (_, Some(current_problem))
                    if has_passed(NOTIFY_DELAY_SECS, *since) && !is_obscured(&current_problem) =>
                {
                    changes.started.push((current_problem.clone(), *since));
                    *problem = current_problem;
                    ProblemState::Lasting
                }
                (_, Some(_)) if has_passed(CONFIRM_DELAY_SECS, *since) => ProblemState::Confirmed,
                (unchanged, _) => unchanged,
            };
            true
        });
        let free_capacity = TRACKED_MAX.saturating_sub(self.0.len());
        let start_tracking = |(id, problem)| {
            (id, TrackedProblem { problem, since: now, state: ProblemState::Sighted })
        };
        self.0.extend(current.into_iter().take(free_capacity).map(start_tracking));
        changes
    }

    /// Returns when a problem was first seen.
    pub fn since(&self, id: &str) -> Option<UnixTime> {
        self.0.get(id).map(|tracked| tracked.since)
    }

    /// Returns whether a later poll has found the problem again.
    pub fn is_confirmed(&self, id: &str) -> bool {
        self.0.get(id).is_some_and(|tracked| tracked.state != ProblemState::Sighted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Polls every 10 s: `x` finds the problem, `.` does not, and `?` cannot tell. Returns `B` for
    /// a start, and `E` for an end.
    fn notifications(polls: &str) -> String {
        let mut tracker = ProblemTracker::default();
        let poll = |(sign, at): (char, u64)| {
            let current = BTreeMap::from_iter((sign == 'x').then(|| ("disk".to_owned(), ())));
            let changes = tracker.observe(UnixTime(at * 10), current, |()| sign == '?');
            match (changes.started.len(), changes.ended.len()) {
                (0, 0) => '.',
                (1, 0) => 'B',
                (0, 1) => 'E',
                _ => '!',
            }
        };
        polls.chars().zip(0..).map(poll).collect()
    }

    #[test]
    fn only_lasting_changes_are_reported_and_each_once() {
        assert_eq!(notifications("xxx.xxx...."), "...........");
        assert_eq!(notifications("xxxxx..x....."), "...B.......E.");
    }

    #[test]
    fn unreachable_server_keeps_its_problem() {
        assert_eq!(notifications("xxxx.?????x...."), "...B..........E");
    }
}
