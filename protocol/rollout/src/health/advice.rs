//! The advice that comes with an alarm. It follows from the alarm's cause.

use super::state::Alarm;
use crate::group::state::Group;
use crate::rollout::state::{Rollout, RolloutPhase};
use crate::state::ClusterState;
use baton_base::id::{GroupName, ReleaseId};
use baton_base::text;
use baton_guard::alarm::AlarmKind;
use baton_guard::alarm::cause::AlarmCause;
use baton_problem::fix::Fix;
use baton_problem::fix::log_hint;

/// Maximum length of the list of task names in a message.
const NAMES_BYTES_MAX: usize = 300;

impl Rollout {
    /// Whether it replaces the release or the settings.
    pub fn is_change(&self) -> bool {
        self.previous.is_some() && (!self.is_restart || self.is_settings_only())
    }
}

impl Group {
    /// Returns the last completed rollout that has replaced the release or the settings.
    pub fn last_change(&self) -> Option<&Rollout> {
        self.rollouts.iter().rfind(|it| it.phase == RolloutPhase::Done && it.is_change())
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

    /// Describes an alarm in one line, and returns the steps that can end it.
    pub fn explain_alarm(
        &self,
        name: &GroupName,
        group: &Group,
        (kind, alarm): (&AlarmKind, &Alarm),
    ) -> (String, Vec<Fix>) {
        let logs = |hint: &str| match group.can_switch_files {
            true => Fix::manual(format!("{hint}: {}", log_hint(name, true))),
            false => Fix::logs(name).hint(hint),
        };
        let (cause, fixes) = match alarm.cause.unwrap_or(AlarmCause::AllReleases) {
            _ if *kind == AlarmKind::SharedFailure => {
                (None, vec![logs("check what they all depend on, such as the database")])
            }
            _ if group.is_rolling_back() => {
                (Some("The group is going back".to_owned()), Vec::new())
            }
            AlarmCause::OneServer(node) => {
                let server = self.node_name(node);
                let restart = Fix::restart_server(name, &server)
                    .hint("to restore its files and start it anew");
                (Some(format!("Only {server} fails")), vec![logs("for the cause"), restart])
            }
            AlarmCause::AllReleases => (None, vec![logs("for the cause")]),
            AlarmCause::Deployment => self
                .undo_advice(name, group, alarm)
                .unwrap_or_else(|| (None, vec![logs("for the cause")])),
            AlarmCause::Task(better_release) => {
                let tasks =
                    group.stable.and_then(|stable| self.describe_tasks_since(group, stable));
                let go_forward = better_release.map(|release| {
                    let version = self.version_of(release);
                    Fix::roll_back_to(name, &version)
                        .hint(format!("to return to {version}, which has served well"))
                });
                let correct =
                    Fix::manual("deploy a release that fits the task's work, or undo that work");
                let fixes = go_forward.into_iter().chain([correct, logs("for the errors")]);
                (tasks.map(|it| format!("Likely cause: {it}")), fixes.collect())
            }
        };
        let counts_requests = matches!(kind, AlarmKind::ErrorRise | AlarmKind::ManyErrors);
        let lead = if counts_requests { "when the alarm began, " } else { "" };
        let cause = cause.map(|it| format!(". {it}")).unwrap_or_default();
        (format!("{lead}{}{cause}", alarm.description), fixes)
    }

    /// Names the group's last change, and the steps that undo it.
    fn undo_advice(
        &self,
        name: &GroupName,
        group: &Group,
        alarm: &Alarm,
    ) -> Option<(Option<String>, Vec<Fix>)> {
        let change = group.active_rollout().filter(|it| !it.is_catch_up).or(group.last_change())?;
        let is_refused = |release: &ReleaseId| {
            self.rollback_problem((name, group), *release).is_some_and(|problem| problem.blocks)
        };
        let roll_back = change.previous.filter(|previous| !is_refused(previous)).map(|previous| {
            let version = self.version_of(previous);
            let tasks = self.describe_tasks_since(group, previous).map(|it| format!(" (but {it})"));
            let fix = match group.rollback_target() == Some(previous) {
                true => Fix::roll_back(name),
                false => Fix::roll_back_to(name, &version),
            };
            fix.hint(format!("to go back to {version}{}", tasks.unwrap_or_default()))
        });
        let (Some(settings), Some(ended_at)) = (&change.settings, change.ended_at) else {
            return Some((None, vec![roll_back?]));
        };
        // Without earlier settings to restore, the last change was itself an undo.
        let undo = match group.settings.undo_revision {
            Some(_) => Fix::undo_settings(name),
            None => Fix::set_variable("NAME").option("-g", name),
        };
        if !change.is_restart {
            return Some((
                None,
                vec![roll_back?, undo.hint(format!("for the previous {}", settings.names))],
            ));
        }
        let age = format_age(alarm.at.0.saturating_sub(ended_at.0));
        Some((
            Some(format!("The last change was that of {}, {age} before", settings.names)),
            vec![undo.hint("to bring the previous values back")],
        ))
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
