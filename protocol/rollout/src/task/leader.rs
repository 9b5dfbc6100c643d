//! Chooses the server that runs the next task of a release. A task is a command that runs before or
//! after the rollout, such as a migration.

use crate::log::command::Decision;
use crate::permit::cap::CapRule;
use crate::permit::state::has_room;
use crate::rollout::leader::RolloutEvaluation;
use baton_base::id::NodeId;
use baton_base::mutant::{self, Mutant};
use baton_problem::fix::{Explanation, Fix, explain};
use baton_spec::task::TaskTime;

impl RolloutEvaluation<'_> {
    /// Whether the rollout waits for one of its tasks, or for one that an earlier rollout has left
    /// running.
    pub(crate) fn awaits_task(self, when: TaskTime) -> bool {
        let has_pending_task = self.rollout.next_task(when).is_some();
        (has_pending_task && !mutant::active(Mutant::TaskSkipped))
            || self.cluster.task_permit(self.name).is_some()
    }

    /// Gives the next task to a server that can run it now, if no task is running.
    pub(crate) fn run_task(self) -> Decision {
        if self.awaited_upgrade().is_some() {
            return self.empty_decision();
        }
        let is_running =
            self.cluster.task_permit(self.name).is_some() && !mutant::active(Mutant::TaskTwice);
        let task = self
            .cluster
            .task_servers(self.name)
            .find(|node| !is_running && self.can_run_task(*node));
        Decision { task_runner: task, ..self.empty_decision() }
    }

    /// Describes an unreachable server that blocks a task which must run on every server.
    pub(crate) fn task_blocker(self) -> Option<Explanation> {
        let task = self
            .rollout
            .due_task()
            .filter(|due_task| due_task.summary.each_server && !self.rollout.is_rolling_back())?;
        let mut remaining_servers =
            self.cluster.task_servers(self.name).filter(|node| !task.progress.done.contains(node));
        let unreachable_node = remaining_servers.find(|node| self.is_unreachable(*node))?;
        let node = self.node_name(unreachable_node);
        let reason = explain(format!(
            "the task {} is still to run on {node}, which is silent; bring it back",
            task.summary.name
        ));
        Some(match self.group.can_do_without(unreachable_node) {
            true => reason.suggest(", or go on without it: ", Fix::quarantine(node, self.name)),
            false => reason,
        })
    }

    fn can_run_task(self, node: NodeId) -> bool {
        let report = self.status().report(node);
        report.is_some_and(|report| report.staged.contains(&self.rollout.release))
            && self.rollout.due_task().is_none_or(|task| !task.progress.done.contains(&node))
            && self.cluster.permit_blocking_task(self.name, node).is_none()
            && self.reports.can_take_work(self.now, node)
            && self.fits_cap(node)
    }

    /// Whether the cap (the limit on a group's open permits) has room for the permit under which
    /// the server would run the task. Unavailable servers do not count, because a task takes
    /// nothing out of service.
    fn fits_cap(self, node: NodeId) -> bool {
        self.cluster.groups_of_permit(node, Some(self.name)).all(|(name, group)| {
            let limit = match self.cluster.cap_rule(group, true) {
                Ok(CapRule::FileSwitchOnly) => 1,
                _ => group.limit().unwrap_or(0),
            };
            has_room(limit, &self.cluster.disrupted(name, group), node)
        })
    }
}
