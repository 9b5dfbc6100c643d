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
                && (!rollout.is_restart || rollout.is_settings_only())
        })
    }
}

impl ClusterState {
    /// Describes the tasks that later releases have run since the group first completed `release`.
    /// A rollback does not undo their work.
    pub fn describe_tasks_since(&self, group: &Group, release: ReleaseId) -> Option<String> {
        let completed_release =
            |rollout: &Rollout| rollout.release == release && rollout.phase == RolloutPhase::Done;
        let first_later_index =
            group.rollouts.iter().position(completed_release).map_or(0, |at| at + 1);
        let later_rollouts =
            group.rollouts.iter().skip(first_later_index).filter(|it| it.release != release);
        let mut versions_by_task = Vec::<(_, Vec<_>)>::new();
        for rollout in later_rollouts.filter(|_| group.completed.contains(&release)) {
            let version = self.version_of(rollout.release);
            for task in rollout
                .tasks
                .iter()
                .filter(|task| task.outcome.is_some() || !task.progress.done.is_empty())
            {
                match versions_by_task.iter_mut().find(|(name, _)| *name == &task.summary.name) {
                    Some((_, versions)) if versions.contains(&version) => {}
                    Some((_, versions)) => versions.push(version.clone()),
                    None => versions_by_task.push((&task.summary.name, vec![version.clone()])),
                }
            }
        }
        let descriptions = versions_by_task
            .iter()
            .map(|(name, versions)| format!("{name} (of {})", versions.join(", ")));
        let task_list = text::shorten(&Vec::from_iter(descriptions).join(", "), NAMES_BYTES_MAX);
        let (subject, verb) =
            if versions_by_task.len() == 1 { ("task", "has") } else { ("tasks", "have") };
        (!versions_by_task.is_empty()).then(|| {
            format!(
                "the {subject} {task_list} {verb} run since {}, and no rollback undoes that",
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
        let log_command = log_hint(name, group.can_switch_files);
        let advice = match kind {
            AlarmKind::SharedFailure => {
                format!("Check what they all depend on, such as the database: {log_command}")
            }
            _ if group.is_rolling_back() => "The group is going back".to_owned(),
            _ => self
                .undo_advice(name, group, alarm)
                .unwrap_or_else(|| format!("For the cause: {log_command}")),
        };
        let counts_requests = matches!(kind, AlarmKind::ErrorRise | AlarmKind::ManyErrors);
        format!(
            "{}{}. {advice}",
            if counts_requests { "when the alarm began, " } else { "" },
            alarm.description
        )
    }

    /// Suggests the command that undoes the group's last change.
    fn undo_advice(&self, name: &GroupName, group: &Group, alarm: &Alarm) -> Option<String> {
        let rollback_advice = || {
            let target_release = group.rollback_target()?;
            let tasks =
                self.describe_tasks_since(group, target_release).map(|it| format!(" (but {it})"));
            Some(format!(
                "To go back to {}{}: baton rollback -g {name}",
                self.version_of(target_release),
                tasks.unwrap_or_default()
            ))
        };
        if let Some(active) = group.active_rollout().filter(|it| !it.is_catch_up) {
            let has_traffic = group.members.values().any(|it| it.running == Some(active.release))
                || !matches!(active.phase, RolloutPhase::Blocked { .. });
            return rollback_advice().filter(|_| has_traffic);
        }
        let Some(last_change) = group.last_change() else { return rollback_advice() };
        let age = alarm.at.0.saturating_sub(last_change.ended_at?.0);
        let undo_command = match group.settings.undo_revision {
            Some(_) => format!("baton env undo -g {name}"),
            None => format!("baton env set NAME -g {name}"),
        };
        // Without earlier settings to restore, the last change was itself an undo, and it has not
        // helped.
        let settings_step = last_change
            .settings
            .as_ref()
            .filter(|_| group.settings.undo_revision.is_some() || self.level < Level::FIFTH);
        match (settings_step, self.releases.get(&last_change.previous?)) {
            (Some(step), _) if last_change.is_restart => Some(format!(
                "The last change was that of {}, {} before. To bring the previous values back: {undo_command}",
                step.names,
                format_age(age)
            )),
            (_, Some(_))
                if !last_change.is_restart
                    && group.is_rollback(last_change)
                    && age < BLAME_WINDOW_SECS =>
            {
                let version_before_rollback = self.version_of(last_change.previous?);
                let tasks = self
                    .describe_tasks_since(group, last_change.release)
                    .map(|it| format!(": {it}"));
                Some(format!(
                    "The last change was the rollback from {version_before_rollback}{}. If that has made things worse: baton rollback -g {name} --to {version_before_rollback}",
                    tasks.unwrap_or_default()
                ))
            }
            (Some(step), _) => Some(format!(
                "{}. For the previous {}: {undo_command}",
                rollback_advice()?,
                step.names
            )),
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
