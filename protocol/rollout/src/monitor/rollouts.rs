//! Events of rollouts.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::event::{Event, EventKind};
use crate::fleet::Fleet;
use crate::fleet::group::Group;
use crate::fleet::rollout::{Rollout, RolloutPhase};
use baton_base::id::{GroupName, ReleaseId, RolloutId};
use baton_base::time::UnixTime;

/// Seconds after which people are reminded of a rollout that waits, and between further reminders.
const FIRST_REMINDER: u64 = 3_600;
const REMIND_EVERY: u64 = 24 * 3_600;

/// Last rollout of each group, as it was seen last.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SeenRollouts(BTreeMap<GroupName, Seen>);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Seen {
    id: RolloutId,
    stage: usize,
    is_back: bool,
    is_over: bool,
    wait: Option<Wait>,
}

/// Pause or blockage of a rollout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Wait {
    /// Text that stays the same during this wait. It leaves out the reason, whose words change often.
    state: String,
    /// Text that tells this wait from the others of the rollout.
    occasion: String,
    since: UnixTime,
    reminders: u64,
}

impl SeenRollouts {
    pub(super) fn observe(&mut self, fleet: &Fleet, now: UnixTime) -> Vec<Event> {
        self.0.retain(|name, _| fleet.groups().contains_key(name));
        let mut events = Vec::new();
        for (name, group) in fleet.groups() {
            let seen = self.0.entry(name.clone()).or_default();
            // Several rollouts may have ended since the last look.
            for rollout in &group.rollouts {
                let subject = Subject { fleet, group, rollout, now };
                if rollout.id > seen.id {
                    *seen = Seen { id: rollout.id, stage: rollout.stage, ..Seen::default() };
                    events.push(subject.started());
                }
                if rollout.id == seen.id && !seen.is_over {
                    seen.follow(subject, &mut events);
                }
            }
        }
        events
    }

    /// Returns a reminder for each rollout that has waited for long.
    pub(super) fn remind(&mut self, fleet: &Fleet, now: UnixTime) -> Vec<Event> {
        let remind = |(name, seen): (&GroupName, &mut Seen)| {
            let (wait, group) = (seen.wait.as_mut()?, fleet.groups().get(name)?);
            let rollout = group.active().filter(|it| it.id == seen.id)?;
            let waited = now.0.saturating_sub(wait.since.0);
            let due = waited.checked_sub(FIRST_REMINDER)? / REMIND_EVERY + 1;
            if due <= wait.reminders {
                return None;
            }
            wait.reminders = due;
            let words = format!("still waits for you, after {} h", waited / 3_600);
            let subject = Subject { fleet, group, rollout, now };
            Some(subject.waiting(&format!("{}/{due}", wait.occasion), &words))
        };
        self.0.iter_mut().filter_map(remind).collect()
    }
}

impl Seen {
    fn follow(&mut self, subject: Subject<'_>, events: &mut Vec<Event>) {
        let Subject { rollout, now, .. } = subject;
        if let Some(end) = subject.ended() {
            (self.is_over, self.wait) = (true, None);
            return events.push(end);
        }
        let state = subject.state_of_wait();
        let turns_back = rollout.is_back() && !self.is_back;
        if let Some(wait) = self.wait.take_if(|_| state.is_none()).filter(|_| !turns_back) {
            events.push(subject.event(EventKind::RolloutResumed, &wait.occasion, "goes on"));
        }
        if rollout.stage > self.stage {
            let (stage, stages) = (rollout.stage + 1, subject.group.policy.stages.len());
            let words = format!("is in stage {stage} of {stages}");
            events.push(subject.event(EventKind::RolloutAdvanced, &stage.to_string(), &words));
        }
        if turns_back {
            let words = format!("turns back to {}", subject.previous());
            let event = subject.event(EventKind::RollingBack, "", &words);
            events.push(Event { detail: rollout.back().cloned(), ..event });
        }
        (self.stage, self.is_back) = (rollout.stage, rollout.is_back());
        let is_new = |it: &String| self.wait.as_ref().is_none_or(|wait| wait.state != *it);
        if let Some(state) = state.filter(is_new) {
            // A rollout can be blocked again and again in the same state. Each time, the group has another generation.
            let occasion = match rollout.phase {
                RolloutPhase::Blocked { .. } => format!("{state}/{}", subject.group.generation),
                _ => state.clone(),
            };
            let is_ordered = matches!(rollout.phase, RolloutPhase::Paused { ordered: true, .. });
            let words = if is_ordered { "is paused" } else { "waits for you" };
            events.push(subject.waiting(&occasion, words));
            self.wait = Some(Wait { state, occasion, since: now, reminders: 0 });
        }
    }
}

/// Rollout that events are about.
#[derive(Clone, Copy)]
struct Subject<'a> {
    fleet: &'a Fleet,
    group: &'a Group,
    rollout: &'a Rollout,
    now: UnixTime,
}

impl Subject<'_> {
    fn started(self) -> Event {
        let Rollout { release, previous, person, restart, created_at, .. } = self.rollout;
        let header = |release| self.fleet.releases().get(release).map(|it| &it.header);
        let sequence = |release| header(release).map(|it| it.sequence);
        let words = match previous.as_ref().and_then(sequence) > sequence(release) && !restart {
            true => format!("has started, to go back from {}", self.previous()),
            false => "has started".to_owned(),
        };
        let origin = header(release).and_then(|it| it.origin.as_ref());
        let commit = origin.map(|it| format!("commit {} by {}", it.short_commit(), it.author));
        let person = (!person.is_empty()).then(|| format!("ordered by {person}"));
        let detail = person.into_iter().chain(commit).reduce(|a, b| format!("{a}; {b}"));
        Event { at: *created_at, detail, ..self.event(EventKind::RolloutStarted, "", &words) }
    }

    fn ended(self) -> Option<Event> {
        let (kind, words) = match self.rollout.phase {
            RolloutPhase::Done => (EventKind::RolloutDone, "is done".to_owned()),
            RolloutPhase::Aborted => {
                let replaced = self
                    .rollout
                    .replaced_by
                    .map(|it| format!("was replaced by {}", self.version(it)));
                (EventKind::RolloutAborted, replaced.unwrap_or_else(|| "was aborted".to_owned()))
            }
            RolloutPhase::RolledBack { .. } => {
                (EventKind::RolledBack, format!("was rolled back to {}", self.previous()))
            }
            _ => return None,
        };
        let (at, detail) =
            (self.rollout.ended_at.unwrap_or(self.now), self.rollout.back().cloned());
        Some(Event { at, detail, ..self.event(kind, "", &words) })
    }

    fn state_of_wait(self) -> Option<String> {
        let Rollout { phase, stage, resumed, .. } = self.rollout;
        let place = format!("{stage}/{resumed}/{}", self.rollout.is_back());
        match phase {
            RolloutPhase::Paused { .. } => Some(format!("paused/{place}")),
            RolloutPhase::Blocked { .. } => Some(format!("blocked/{place}")),
            _ => None,
        }
    }

    fn waiting(self, occasion: &str, words: &str) -> Event {
        let detail = match &self.rollout.phase {
            RolloutPhase::Paused { reason, .. } | RolloutPhase::Blocked { reason, .. } => {
                Some(reason.clone())
            }
            _ => None,
        };
        Event { detail, ..self.event(EventKind::RolloutWaiting, occasion, words) }
    }

    /// Creates an event. `words` complete the sentence "The rollout of v2".
    fn event(self, kind: EventKind, occasion: &str, words: &str) -> Event {
        let Rollout { id, group, release, restart, .. } = self.rollout;
        let version = self.version(*release);
        let what = if *restart { "restart" } else { "rollout" };
        let settings =
            self.rollout.settings.as_ref().map(|it| format!(" with a change of {}", it.names));
        let summary =
            format!("{group}: the {what} of {version}{} {words}", settings.unwrap_or_default());
        Event {
            group: Some(group.to_string()),
            rollout: Some(id.to_string()),
            version: Some(version),
            ..Event::new(kind, format!("{id}/{occasion}").trim_end_matches('/'), self.now, summary)
        }
    }

    fn previous(self) -> String {
        if self.rollout.is_of_settings() {
            return "the earlier settings".to_owned();
        }
        self.rollout.previous.map(|release| self.version(release)).unwrap_or_default()
    }

    fn version(self, release: ReleaseId) -> String {
        self.fleet.version_of(release)
    }
}
