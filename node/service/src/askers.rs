//! Ways in which balancers have lately asked for each group. They show whether a balancer can tell the two slots apart.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use baton_base::id::GroupName;

/// Time for which a question counts. The slowest checks of a cloud come every five minutes.
const COUNTS_FOR: Duration = Duration::from_secs(11 * 60);

/// Kind of a question.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Question {
    /// Health path of the whole server.
    Whole,
    /// Health path of the first slot.
    First,
    /// Health path of the second slot.
    Second,
    /// Agent-check of either slot.
    Agent,
}

/// Times of the last two questions of each kind. A single one may be a person's.
#[derive(Debug, Default)]
pub(crate) struct Askers(BTreeMap<(GroupName, Question), (Option<Instant>, Instant)>);

impl Askers {
    pub(crate) fn note(&mut self, now: Instant, group: &GroupName, question: Question) {
        self.0
            .entry((group.clone(), question))
            .and_modify(|it| *it = (Some(it.1), now))
            .or_insert((None, now));
    }

    fn repeat(&self, now: Instant, group: &GroupName, question: Question) -> bool {
        self.0
            .get(&(group.clone(), question))
            .and_then(|(earlier, _)| *earlier)
            .is_some_and(|it| now - it < COUNTS_FOR)
    }

    pub(crate) fn ask_for_second(&self, now: Instant, group: &GroupName) -> bool {
        self.0
            .get(&(group.clone(), Question::Second))
            .is_some_and(|(_, last)| now - *last < COUNTS_FOR)
            && !self.repeat(now, group, Question::Agent)
    }

    pub(crate) fn ask_only_whole(&self, now: Instant, group: &GroupName) -> bool {
        self.repeat(now, group, Question::Whole)
            && ![Question::Second, Question::Agent]
                .into_iter()
                .any(|it| self.repeat(now, group, it))
    }
}
