//! Choice of the server that runs the next task of a release.

use super::RolloutEvaluation;
use crate::fleet::cap::{Allowance, has_room};
use crate::fleet::command::Decision;
use baton_base::id::NodeId;
use baton_base::mutant::{self, Mutant};
use baton_spec::task::TaskTime;

impl RolloutEvaluation<'_> {
    /// Whether the rollout waits for one of its tasks, or for one that an earlier rollout has left running.
    pub(super) fn awaits_task(self, when: TaskTime) -> bool {
        let is_left = self.rollout.next_task(when).is_some();
        (is_left && !mutant::active(Mutant::TaskSkipped))
            || self.fleet.task_permit(self.name).is_some()
    }

    /// Gives the next task to a server that can run it now, if no task is running.
    pub(super) fn run_task(self) -> Decision {
        if self.awaited_upgrade().is_some() {
            return self.decision();
        }
        let is_running =
            self.fleet.task_permit(self.name).is_some() && !mutant::active(Mutant::TaskTwice);
        let task =
            self.fleet.task_servers(self.name).find(|node| !is_running && self.can_run_task(*node));
        Decision { task, ..self.decision() }
    }

    /// Names a silent server for which a task waits that runs on each server.
    pub(super) fn task_obstacle(self) -> Option<String> {
        let task =
            self.rollout.due_task().filter(|it| it.title.each_server && !self.rollout.is_back())?;
        let mut left =
            self.fleet.task_servers(self.name).filter(|node| !task.servers.done.contains(node));
        let silent = left.find(|node| self.is_silent(*node))?;
        let node = self.called(silent);
        let alternative = match self.group.can_do_without(silent) {
            true => {
                format!(", or go on without it: baton server quarantine {node} -g {}", self.name)
            }
            false => String::new(),
        };
        Some(format!(
            "the task {} is still to run on {node}, which is silent; bring it back{alternative}",
            task.title.name
        ))
    }

    fn can_run_task(self, node: NodeId) -> bool {
        let report = self.evidence.fresh(self.now, self.fleet, node);
        report.is_some_and(|report| report.staged.contains(&self.rollout.release))
            && self.rollout.due_task().is_none_or(|task| !task.servers.done.contains(&node))
            && self.fleet.obstacle_to_task(self.name, node).is_none()
            && !self.evidence.is_double(self.now, node)
            && self.has_place(node)
    }

    /// Whether the cap has a place for the permit of the server. The task takes nothing away.
    fn has_place(self, node: NodeId) -> bool {
        self.fleet.groups_of_permit(node, Some(self.name)).all(|(name, group)| {
            let limit = match self.fleet.allowance(group, true) {
                Ok(Allowance::Switches) => 1,
                _ => group.limit(self.fleet.level()).unwrap_or(0),
            };
            has_room(limit, &self.fleet.disrupted(name, group), node)
        })
    }
}
