//! Events about rollouts: their start, progress and end, and reminders while one waits for an
//! admin.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::event::{EventKind, MonitorEvent};
use baton_base::id::{GroupName, ReleaseId, RolloutId};
use baton_base::time::UnixTime;
use baton_rollout::group::state::Group;
use baton_rollout::rollout::state::{Rollout, RolloutPhase};
use baton_rollout::state::ClusterState;

/// Seconds until the first reminder of a waiting rollout, and between further reminders.
const FIRST_REMINDER_DELAY: u64 = 3_600;
const REMINDER_INTERVAL: u64 = 24 * 3_600;

/// Last rollout of each group, as it was seen last.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ObservedRollouts(BTreeMap<GroupName, ObservedRollout>);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct ObservedRollout {
    id: RolloutId,
    stage: usize,
    #[serde(rename = "is_back")]
    is_rolling_back: bool,
    is_over: bool,
    wait: Option<Wait>,
}

/// Period in which a rollout is paused or blocked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Wait {
    /// Key that stays the same during this wait. It leaves out the reason, whose text changes
    /// often.
    state: String,
    /// Distinguishes this wait from the rollout's other waits.
    occasion: String,
    since: UnixTime,
    reminders: u64,
}

impl ObservedRollouts {
    pub(super) fn observe(&mut self, cluster: &ClusterState, now: UnixTime) -> Vec<MonitorEvent> {
        self.0.retain(|name, _| cluster.groups().contains_key(name));
        let mut events = Vec::new();
        for (name, group) in cluster.groups() {
            let observed = self.0.entry(name.clone()).or_default();
            // Several rollouts may have ended since the last call.
            for rollout in &group.rollouts {
                let context = RolloutContext { cluster, group, rollout, now };
                if rollout.id > observed.id {
                    *observed = ObservedRollout {
                        id: rollout.id,
                        stage: rollout.stage,
                        ..ObservedRollout::default()
                    };
                    events.push(context.start_event());
                }
                if rollout.id == observed.id && !observed.is_over {
                    observed.update(context, &mut events);
                }
            }
        }
        events
    }

    /// Returns a reminder for each waiting rollout for which one is due.
    pub(super) fn remind(&mut self, cluster: &ClusterState, now: UnixTime) -> Vec<MonitorEvent> {
        let remind = |(name, observed): (&GroupName, &mut ObservedRollout)| {
            let (wait, group) = (observed.wait.as_mut()?, cluster.groups().get(name)?);
            let rollout = group.active_rollout().filter(|it| it.id == observed.id)?;
            let waited = now.0.saturating_sub(wait.since.0);
            let reminders_due = waited.checked_sub(FIRST_REMINDER_DELAY)? / REMINDER_INTERVAL + 1;
            if reminders_due <= wait.reminders {
                return None;
            }
            wait.reminders = reminders_due;
            let message = format!("still waits for you, after {} h", waited / 3_600);
            let context = RolloutContext { cluster, group, rollout, now };
            Some(context.wait_event(&format!("{}/{reminders_due}", wait.occasion), &message))
        };
        self.0.iter_mut().filter_map(remind).collect()
    }
}

impl ObservedRollout {
    fn update(&mut self, context: RolloutContext<'_>, events: &mut Vec<MonitorEvent>) {
        let RolloutContext { rollout, now, .. } = context;
        if let Some(end) = context.end_event() {
            (self.is_over, self.wait) = (true, None);
            return events.push(end);
        }
        let state = context.wait_state();
        let starts_rollback = rollout.is_rolling_back() && !self.is_rolling_back;
        if let Some(wait) = self.wait.take_if(|_| state.is_none()).filter(|_| !starts_rollback) {
            events.push(context.event(EventKind::RolloutResumed, &wait.occasion, "goes on"));
        }
        if rollout.stage > self.stage {
            let (stage, stages) =
                (rollout.stage + 1, context.group.policy_of(rollout).stages.len());
            let message = format!("is in stage {stage} of {stages}");
            events.push(context.event(EventKind::RolloutAdvanced, &stage.to_string(), &message));
        }
        if starts_rollback {
            let message = format!("turns back to {}", context.previous_version());
            let event = context.event(EventKind::RollingBack, "", &message);
            let detail = join([rollout.describe_rollback(), context.commit()], "\n");
            events.push(MonitorEvent { detail, ..event });
        }
        (self.stage, self.is_rolling_back) = (rollout.stage, rollout.is_rolling_back());
        let is_new =
            |candidate: &String| self.wait.as_ref().is_none_or(|wait| wait.state != *candidate);
        if let Some(state) = state.filter(is_new) {
            // A rollout can be blocked again and again in the same state. Each time, the group has
            // another generation.
            let occasion = match rollout.phase {
                RolloutPhase::Blocked { .. } => format!("{state}/{}", context.group.generation),
                _ => state.clone(),
            };
            let is_paused_by_admin =
                matches!(rollout.phase, RolloutPhase::Paused { is_manual: true, .. });
            let message = if is_paused_by_admin { "is paused" } else { "waits for you" };
            events.push(context.wait_event(&occasion, message));
            self.wait = Some(Wait { state, occasion, since: now, reminders: 0 });
        }
    }
}

fn join<const N: usize>(parts: [Option<String>; N], separator: &str) -> Option<String> {
    parts.into_iter().flatten().reduce(|all, part| all + separator + &part)
}

/// Rollout that events are about.
#[derive(Clone, Copy)]
struct RolloutContext<'a> {
    cluster: &'a ClusterState,
    group: &'a Group,
    rollout: &'a Rollout,
    now: UnixTime,
}

impl RolloutContext<'_> {
    fn start_event(self) -> MonitorEvent {
        let Rollout { person, created_at, .. } = self.rollout;
        let message = match self.group.rolls_back_from(self.rollout) {
            Some(left) => format!("has started, to go back from {}", self.version(left)),
            None => "has started".to_owned(),
        };
        let person = (!person.is_empty()).then(|| format!("ordered by {person}"));
        MonitorEvent {
            at: *created_at,
            detail: join([person, self.commit(), self.tasks_left_behind()], "; "),
            ..self.event(EventKind::RolloutStarted, "", &message)
        }
    }

    /// Says what the release contains. A restart brings nothing new.
    fn commit(self) -> Option<String> {
        let origin = self.cluster.releases().get(&self.rollout.release)?.header.origin.as_ref()?;
        let (commit, change) = (origin.marked_commit(), origin.describe_change());
        (!self.rollout.is_restart).then(|| format!("commit {commit}, {change}"))
    }

    /// Names the tasks of later releases, if the rollout goes back to an earlier one.
    fn tasks_left_behind(self) -> Option<String> {
        let goes_back = self.group.is_rollback(self.rollout) && !self.rollout.is_restart;
        self.cluster.describe_tasks_since(self.group, self.rollout.release).filter(|_| goes_back)
    }

    fn end_event(self) -> Option<MonitorEvent> {
        let (kind, message) = match self.rollout.phase {
            RolloutPhase::Done => (EventKind::RolloutDone, "is done".to_owned()),
            RolloutPhase::Aborted => {
                let replaced = self
                    .rollout
                    .replaced_by
                    .map(|successor| format!("was replaced by {}", self.version(successor)));
                (EventKind::RolloutAborted, replaced.unwrap_or_else(|| "was aborted".to_owned()))
            }
            RolloutPhase::RolledBack { .. } => {
                (EventKind::RolledBack, format!("was rolled back to {}", self.previous_version()))
            }
            _ => return None,
        };
        let reason = self.rollout.describe_rollback().or_else(|| self.tasks_left_behind());
        let (at, detail) =
            (self.rollout.ended_at.unwrap_or(self.now), join([reason, self.commit()], "\n"));
        Some(MonitorEvent { at, detail, ..self.event(kind, "", &message) })
    }

    fn wait_state(self) -> Option<String> {
        let Rollout { phase, stage, resume_count: resumed, .. } = self.rollout;
        let position = format!("{stage}/{resumed}/{}", self.rollout.is_rolling_back());
        match phase {
            RolloutPhase::Paused { .. } => Some(format!("paused/{position}")),
            RolloutPhase::Blocked { .. } => Some(format!("blocked/{position}")),
            _ => None,
        }
    }

    fn wait_event(self, occasion: &str, message: &str) -> MonitorEvent {
        let detail = match &self.rollout.phase {
            RolloutPhase::Paused { reason, .. } | RolloutPhase::Blocked { reason, .. } => {
                Some(reason.clone())
            }
            _ => None,
        };
        MonitorEvent { detail, ..self.event(EventKind::RolloutWaiting, occasion, message) }
    }

    /// Creates an event. `occasion` distinguishes it from the rollout's other events of this kind.
    /// `message` completes the sentence "The rollout of v2".
    fn event(self, kind: EventKind, occasion: &str, message: &str) -> MonitorEvent {
        let Rollout { id, group, release, is_restart: restart, .. } = self.rollout;
        let version = self.version(*release);
        let noun = match self.group.rolls_back_from(self.rollout) {
            Some(_) => "rollback to",
            None if *restart => "restart of",
            None => "rollout of",
        };
        let settings = self
            .rollout
            .settings
            .as_ref()
            .map(|change| format!(" with a change of {}", change.names));
        let summary =
            format!("{group}: the {noun} {version}{} {message}", settings.unwrap_or_default());
        MonitorEvent {
            group: Some(group.to_string()),
            rollout: Some(id.to_string()),
            version: Some(version),
            ..MonitorEvent::new(
                kind,
                format!("{id}/{occasion}").trim_end_matches('/'),
                self.now,
                summary,
            )
        }
    }

    fn previous_version(self) -> String {
        if self.rollout.is_settings_only() {
            return "the earlier settings".to_owned();
        }
        self.rollout.previous.map(|release| self.version(release)).unwrap_or_default()
    }

    fn version(self, release: ReleaseId) -> String {
        self.cluster.version_of(release)
    }
}
