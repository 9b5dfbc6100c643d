//! Finds a group's last change, and the work of tasks that no rollback undoes.

use super::state::{Rollout, RolloutPhase};
use crate::group::state::Group;
use crate::state::ClusterState;
use baton_base::id::ReleaseId;
use baton_base::text;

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
}
