//! The advice that is printed with an alarm: the group's last change, and the command that undoes
//! it.

use crate::cluster::ClusterState;
use crate::cluster::group::Group;
use crate::cluster::health::{Alarm, AlarmKind, BLAME_WINDOW_SECS, log_hint};
use crate::cluster::rollout::{Rollout, RolloutPhase};
use baton_base::id::{GroupName, ReleaseId};
use baton_base::level::Level;
use baton_base::text;

/// Maximum length of the list of task names in a message.
const NAMES_BYTES_MAX: usize = 300;

impl Group {
    /// Returns the last completed rollout that has replaced the release or the settings.
    pub fn last_change(&self) -> Option<&Rollout> {
        self.rollouts.iter().rfind(|rollout| {
            rollout.phase == RolloutPhase::Done
                && rollout.previous.is_some()
                && (!rollout.restart || rollout.is_settings_only())
        })
    }
}

impl ClusterState {
    /// Describes the tasks that later releases have run since the group first completed `release`.
    /// A rollback does not undo their work.
    pub fn describe_tasks_since(&self, group: &Group, release: ReleaseId) -> Option<String> {
        let is_first =
            |rollout: &Rollout| rollout.release == release && rollout.phase == RolloutPhase::Done;
        let later = group.rollouts.iter().position(is_first).map_or(0, |at| at + 1);
        let later = group.rollouts.iter().skip(later).filter(|it| it.release != release);
        let mut ran = Vec::<(_, Vec<_>)>::new();
        for rollout in later.filter(|_| group.completed.contains(&release)) {
            let version = self.version_of(rollout.release);
            for task in rollout
                .tasks
                .iter()
                .filter(|task| task.outcome.is_some() || !task.servers.done.is_empty())
            {
                match ran.iter_mut().find(|(name, _)| *name == &task.title.name) {
                    Some((_, versions)) if versions.contains(&version) => {}
                    Some((_, versions)) => versions.push(version.clone()),
                    None => ran.push((&task.title.name, vec![version.clone()])),
                }
            }
        }
        let named =
            ran.iter().map(|(name, versions)| format!("{name} (of {})", versions.join(", ")));
        let named = text::shorten(&Vec::from_iter(named).join(", "), NAMES_BYTES_MAX);
        let (subject, verb) = if ran.len() == 1 { ("task", "has") } else { ("tasks", "have") };
        (!ran.is_empty()).then(|| {
            format!(
                "the {subject} {named} {verb} run since {}, and no rollback undoes that",
                self.version_of(release)
            )
        })
    }

    /// Describes an alarm in one line, with the command to run next.
    pub fn describe_alarm(
        &self,
        name: &GroupName,
        group: &Group,
        (kind, alarm): (&AlarmKind, &Alarm),
    ) -> String {
        let log = log_hint(name, group.switches_files);
        let next = match kind {
            AlarmKind::SharedFailure => {
                format!("Check what they all depend on, such as the database: {log}")
            }
            _ if group.is_rolling_back() => "The group is going back".to_owned(),
            _ => self
                .undo_advice(name, group, alarm)
                .unwrap_or_else(|| format!("For the cause: {log}")),
        };
        let counts_requests = matches!(kind, AlarmKind::ErrorRise | AlarmKind::ManyErrors);
        format!(
            "{}{}. {next}",
            if counts_requests { "when the alarm began, " } else { "" },
            alarm.finding
        )
    }

    /// Suggests the command that undoes the group's last change.
    fn undo_advice(&self, name: &GroupName, group: &Group, alarm: &Alarm) -> Option<String> {
        let rollback_advice = || {
            let earlier = group.rollback_target()?;
            let tasks = self.describe_tasks_since(group, earlier).map(|it| format!(" (but {it})"));
            Some(format!(
                "To go back to {}{}: baton rollback -g {name}",
                self.version_of(earlier),
                tasks.unwrap_or_default()
            ))
        };
        if let Some(active) = group.active().filter(|it| !it.catches_up) {
            let has_traffic = group.members.values().any(|it| it.running == Some(active.release))
                || !matches!(active.phase, RolloutPhase::Blocked { .. });
            return rollback_advice().filter(|_| has_traffic);
        }
        let Some(last) = group.last_change() else { return rollback_advice() };
        let age = alarm.at.0.saturating_sub(last.ended_at?.0);
        let undo = match group.settings.before {
            Some(_) => format!("baton env undo -g {name}"),
            None => format!("baton env set NAME -g {name}"),
        };
        // Without earlier settings to restore, the last change was itself an undo, and it has not
        // helped.
        let step = last
            .settings
            .as_ref()
            .filter(|_| group.settings.before.is_some() || self.level < Level::FIFTH);
        match (step, self.releases.get(&last.previous?)) {
            (Some(step), _) if last.restart => Some(format!(
                "The last change was that of {}, {} before. To bring the previous values back: {undo}",
                step.names,
                format_age(age)
            )),
            (_, Some(_)) if !last.restart && group.is_rollback(last) && age < BLAME_WINDOW_SECS => {
                let left = self.version_of(last.previous?);
                let tasks =
                    self.describe_tasks_since(group, last.release).map(|it| format!(": {it}"));
                Some(format!(
                    "The last change was the rollback from {left}{}. If that has made things worse: baton rollback -g {name} --to {left}",
                    tasks.unwrap_or_default()
                ))
            }
            (Some(step), _) => {
                Some(format!("{}. For the previous {}: {undo}", rollback_advice()?, step.names))
            }
            (None, _) => rollback_advice(),
        }
    }
}

fn format_age(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min", seconds / 60),
        7_200..172_800 => format!("{} h", seconds / 3_600),
        _ => format!("{} days", seconds / 86_400),
    }
}
