//! Tasks: commands such as database migrations that a rollout runs once per release and group,
//! either on one server or on each server in turn.
//!
//! The server holds a permit while the task runs, so it counts as out of service, and nothing else
//! happens to it. A task that has failed, or whose outcome is unknown, is repeated only at an
//! admin's request.

use std::collections::BTreeSet;

use super::state::{RolloutTask, TaskOutcome, TaskProgress, TaskRun};
use crate::group::state::Group;
use crate::log::command::Decision;
use crate::log::event::{ClusterEvent, CommandRejection};
use crate::permit::state::{Permit, PermitKind, PermitPhase, PermitPurpose};
use crate::rollout::state::{Rollout, RolloutPhase};
use crate::state::ClusterState;
use baton_base::id::{GroupName, LogIndex, NodeId, PermitId, ReleaseId, RolloutId, TaskName};
use baton_base::level::Level;
use baton_base::mutant::{self, Mutant};
use baton_problem::fix::{Fix, explain};
use baton_spec::task::{TaskSummary, TaskTime};

impl Rollout {
    /// Returns the task that runs next, whenever that is.
    pub fn due_task(&self) -> Option<&RolloutTask> {
        self.next_task(TaskTime::Before).or_else(|| self.next_task(TaskTime::After))
    }

    /// Returns the first task of this time that is not done.
    pub fn next_task(&self, when: TaskTime) -> Option<&RolloutTask> {
        let mut tasks = self.tasks.iter().filter(|task| task.summary.when == when);
        tasks.find(|task| task.outcome != Some(TaskOutcome::Succeeded))
    }

    /// Returns whether no server may get the release yet, because a task must run first.
    pub fn awaits_first_task(&self) -> bool {
        !self.is_rolling_back() && self.next_task(TaskTime::Before).is_some()
    }

    /// Pauses the rollout if an admin must decide about one of its tasks. `server` has just run the
    /// task.
    pub(crate) fn pause_for_task(&mut self, server: Option<&str>) {
        let Some(task) = self.tasks.iter().find(|task| task.is_unsettled()) else { return };
        let (name, group) = (&task.summary.name, &self.group);
        let problem = match &task.outcome {
            Some(TaskOutcome::Failed { reason }) => format!("has failed: {reason}"),
            Some(TaskOutcome::Unknown { reason }) => {
                format!("was interrupted, and nobody knows how far it came: {reason}")
            }
            _ => return,
        };
        let location =
            server.map(|server| format!("\nThe task ran on {server}.")).unwrap_or_default();
        let has_failed = matches!(task.outcome, Some(TaskOutcome::Failed { .. }));
        let reason = explain(format!("the task {name} {problem}{location}"))
            .suggest("\nTo run it again: ", Fix::task_again(name, group))
            .suggest("\nIf its work is done: ", Fix::task_done(name, group));
        let reason = match has_failed {
            true => reason
                .suggest("\nTo replace the release: ", Fix::deploy_project(group))
                .append(" with a corrected one"),
            false => reason.suggest("\nTo deploy a corrected release instead: ", Fix::abort(group)),
        };
        self.pause(reason, false);
    }
}

impl Group {
    /// Returns the position of the rollout to drop from the history first: the oldest one whose
    /// task results no later rollout needs, and that does not say where a rollback leads.
    pub(crate) fn least_needed_rollout(&self, level: Level) -> usize {
        let (mut earlier_rollouts, is_change) =
            (self.rollouts.iter().rev(), |it: &&Rollout| it.previous.is_some() && !it.is_restart);
        let last_change = earlier_rollouts.find(is_change).filter(|_| level >= Level::EIGHTH);
        // This one shows that the last change was a rollback.
        let first_visit = last_change
            .and_then(|change| earlier_rollouts.find(|it| it.shows_completed(change.release)));
        let is_needed = |rollout: &Rollout| {
            if last_change.into_iter().chain(first_visit).any(|it| it.id == rollout.id) {
                return true;
            }
            let has_run_task = rollout
                .tasks
                .iter()
                .any(|task| task.outcome.is_some() || !task.progress.done.is_empty());
            !rollout.phase.is_over() || (has_run_task && !self.completed.contains(&rollout.release))
        };
        self.rollouts.iter().position(|rollout| !is_needed(rollout)).unwrap_or(0)
    }

    /// Returns the tasks for a new rollout of `release`. Tasks that succeeded in earlier rollouts
    /// of it are not repeated, and unknown outcomes stay unknown.
    pub fn tasks_for_rollout(
        &self,
        release: ReleaseId,
        summaries: &[TaskSummary],
    ) -> Vec<RolloutTask> {
        if self.completed.contains(&release) {
            return Vec::new();
        }
        let mut earlier_rollouts = self.rollouts.iter().rev().filter(|it| it.release == release);
        let earlier_tasks =
            earlier_rollouts.find(|it| !it.tasks.is_empty()).map(|it| it.tasks.as_slice());
        let carried_over_task = |summary: &TaskSummary| {
            let task = earlier_tasks.into_iter().flatten().find(|task| task.summary == *summary)?;
            Some(match task.outcome {
                Some(TaskOutcome::Failed { .. }) => {
                    RolloutTask { outcome: None, permit: None, ..task.clone() }
                }
                _ => task.clone(),
            })
        };
        let new_task = |summary: &TaskSummary| RolloutTask {
            summary: summary.clone(),
            outcome: None,
            permit: None,
            progress: TaskProgress::default(),
        };
        summaries
            .iter()
            .map(|summary| carried_over_task(summary).unwrap_or_else(|| new_task(summary)))
            .collect()
    }
}

impl ClusterState {
    /// Returns the permit under which a task of this group runs, or is about to. The rollout may be
    /// an earlier one.
    pub fn task_permit(&self, group: &GroupName) -> Option<&Permit> {
        let is_task_of_group =
            |permit: &&Permit| permit.task().is_some_and(|task| task.group == *group);
        self.permits.values().find(is_task_of_group)
    }

    /// Returns the permit that keeps `node` from running a task of the group `name`. A server runs
    /// one task at a time.
    pub fn permit_blocking_task(&self, name: &GroupName, node: NodeId) -> Option<&Permit> {
        self.permit_in(name, node).or_else(|| self.permits_of(node).find(|it| it.task().is_some()))
    }

    pub(crate) fn grant_task(
        &mut self,
        index: LogIndex,
        name: &GroupName,
        node: NodeId,
        decision: &Decision,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let group = self.groups.get(name);
        let rollout = group
            .and_then(Group::active_rollout)
            .filter(|it| it.may_start() && !it.is_rolling_back());
        let no_task_error = || CommandRejection::InvalidState("no task can run now".to_owned());
        let rollout = rollout.ok_or_else(no_task_error)?;
        let task = rollout
            .due_task()
            .filter(|it| !it.progress.done.contains(&node))
            .ok_or_else(no_task_error)?;
        let run = TaskRun {
            rollout: rollout.id,
            group: name.clone(),
            release: rollout.release,
            name: task.summary.name.clone(),
        };
        if !group.is_some_and(|group| group.members.contains_key(&node)) {
            return Err(CommandRejection::Unknown(format!("node {node:?} in {name}")));
        }
        let group_task_permit =
            self.task_permit(name).filter(|_| !mutant::active(Mutant::TaskTwice));
        if let Some(open_permit) =
            group_task_permit.or_else(|| self.permit_blocking_task(name, node))
        {
            return Err(CommandRejection::Permit(open_permit.id));
        }
        // The server's service keeps running, so the task is admitted like a repair, which disrupts
        // nothing.
        self.check_group_caps(node, (Some(name), PermitKind::Repair), &decision.unavailable)?;
        let id = PermitId { granted_at: index, ordinal: 0 };
        let (also_in, phase) = (BTreeSet::new(), PermitPhase::Granted);
        self.permits.insert(
            id,
            Permit { id, node, also_counts_in: also_in, purpose: PermitPurpose::Task(run), phase },
        );
        Ok(vec![ClusterEvent::PermitChanged(id, node)])
    }

    /// Records the result of a task whose permit closes. Without success, the rollout pauses. A
    /// later rollout of the same release may have begun meanwhile.
    pub(crate) fn end_task(&mut self, permit: &Permit, outcome: &TaskOutcome) -> Vec<ClusterEvent> {
        let Some(run) = permit.task() else { return Vec::new() };
        let server = self.node_name(permit.node);
        let Some(group) = self.groups.get_mut(&run.group) else { return Vec::new() };
        let outcome = outcome.shortened();
        let is_open = |rollout: &&mut Rollout| {
            rollout.release == run.release && rollout.phase != RolloutPhase::Done
        };
        for rollout in group.rollouts.iter_mut().filter(is_open) {
            let mut tasks = rollout.tasks.iter_mut();
            if let Some(task) = tasks.find(|task| task.summary.name == run.name) {
                task.permit = Some(permit.id);
                task.progress.last_server = task.summary.each_server.then_some(permit.node);
                task.end(Some(outcome.clone()));
            }
            if !rollout.phase.is_over() && !rollout.is_rolling_back() {
                rollout.pause_for_task(Some(&server));
            }
        }
        group.generation = group.generation.next();
        let mut events = self.reassign_permits(&run.group);
        events.extend([
            ClusterEvent::RolloutChanged(run.rollout),
            ClusterEvent::GroupChanged(run.group.clone()),
        ]);
        events
    }

    /// Completes the per-server tasks that have run on every server. Any command can cause that,
    /// for example by quarantining the last remaining server.
    pub(crate) fn complete_tasks(&mut self) -> Vec<ClusterEvent> {
        let is_complete = |name: &GroupName, task: &RolloutTask| {
            let done = &task.progress.done;
            task.outcome.is_none()
                && !done.is_empty()
                && self.task_servers(name).all(|node| done.contains(&node))
        };
        let complete_tasks = self.groups.iter().filter_map(|(name, group)| {
            let position =
                group.active_rollout()?.tasks.iter().position(|it| is_complete(name, it))?;
            self.task_permit(name).is_none().then(|| (name.clone(), position))
        });
        let mut events = Vec::new();
        for (name, position) in complete_tasks.collect::<Vec<_>>() {
            let Some(group) = self.groups.get_mut(&name) else { continue };
            if let Some(task) = group.active_rollout_mut().and_then(|it| it.tasks.get_mut(position))
            {
                task.outcome = Some(TaskOutcome::Succeeded);
            }
            group.generation = group.generation.next();
            events.extend(self.reassign_permits(&name));
            events.push(ClusterEvent::GroupChanged(name));
        }
        events
    }

    /// Settles a failed or interrupted task at an admin's request, and continues the rollout.
    pub(crate) fn settle_task(
        &mut self,
        name: &GroupName,
        rollout: RolloutId,
        (task, permit): (&TaskName, Option<PermitId>),
        is_done: bool,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let group = self.group_mut(name)?;
        let active = group.active_rollout_mut().filter(|active| active.id == rollout);
        let active = active
            .ok_or_else(|| CommandRejection::Unknown(format!("rollout {rollout} under way")))?;
        let rollout_task = active.tasks.iter_mut().find(|it| it.summary.name == *task);
        let rollout_task = rollout_task
            .ok_or_else(|| CommandRejection::Unknown(format!("task {task} in {rollout}")))?;
        // Otherwise a late duplicate of a command to run the task again would run it once more.
        if !rollout_task.is_unsettled() || rollout_task.permit != permit {
            return Err(CommandRejection::InvalidState(format!("the task {task} has not failed")));
        }
        rollout_task.end(is_done.then_some(TaskOutcome::Succeeded));
        if matches!(active.phase, RolloutPhase::Paused { rollback_reason: None, .. }) {
            active.phase = RolloutPhase::Forward;
            active.pause_for_task(None); // another one may be left
        }
        group.generation = group.generation.next();
        self.refresh_rollout_settings(name);
        let mut events = self.reassign_permits(name);
        events.extend([
            ClusterEvent::RolloutChanged(rollout),
            ClusterEvent::GroupChanged(name.clone()),
        ]);
        Ok(events)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::command::{CloseProof, ClusterCommand, RolloutOperation};
    use crate::tests::tasks::{with_task, with_task_on};
    use crate::tests::{TestCluster, node, test_signer};

    fn failed() -> TaskOutcome {
        TaskOutcome::Failed { reason: "exit code 1".to_owned() }
    }

    fn unknown() -> TaskOutcome {
        TaskOutcome::Unknown { reason: "power".to_owned() }
    }

    #[test]
    fn no_server_gets_the_release_before_its_task_has_succeeded() {
        let mut mesh = with_task(TaskTime::Before);
        assert!(mesh.grant_restart().is_err());
        mesh.grant_task(1).unwrap();
        assert!(mesh.grant_task(3).is_err(), "one server runs it");
        mesh.begin(1).unwrap();
        mesh.close(1, 1, CloseProof::TaskEnded(TaskOutcome::Succeeded)).unwrap();
        assert!(mesh.grant_task(1).is_err(), "it is done");
        mesh.grant_restart().unwrap();
    }

    #[test]
    fn a_task_for_each_server_runs_once_on_each_whatever_interrupts_it() {
        let mut mesh = with_task_on(TaskTime::Before, true);
        mesh.run_task(1, TaskOutcome::Succeeded);
        assert!(mesh.grant_task(1).is_err() && mesh.grant_restart().is_err());
        mesh.run_task(2, failed());
        mesh.steer(RolloutOperation::Abort).unwrap();
        mesh.roll_out(mesh.new_release);
        assert!(mesh.grant_task(1).is_err(), "the earlier rollout has run it there");
        mesh.run_task(2, unknown());
        mesh.settle(true).unwrap();
        assert!(mesh.grant_task(2).is_err() && mesh.grant_restart().is_err());
        mesh.run_task(3, TaskOutcome::Succeeded);
        assert_eq!(mesh.outcome(), Some(TaskOutcome::Succeeded));
        mesh.grant_restart().unwrap();
    }

    #[test]
    fn failed_task_waits_until_an_admin_reruns_it_or_marks_it_done() {
        for outcome in [failed(), unknown()] {
            let mut mesh = with_task(TaskTime::Before);
            assert!(mesh.settle(true).is_err(), "it has not failed");
            mesh.run_task(1, outcome.clone());
            assert!(mesh.grant_task(1).is_err());
            let refused = mesh.steer(RolloutOperation::Resume).unwrap_err().to_string();
            assert!(refused.contains("baton task again migrate -g web"), "{refused}");
            mesh.settle(false).unwrap();
            mesh.run_task(2, outcome);
            mesh.settle(true).unwrap();
            mesh.grant_restart().unwrap();
        }
    }

    #[test]
    fn a_later_rollout_of_the_release_repeats_only_what_has_failed() {
        let later = |outcome: TaskOutcome| {
            let mut mesh = with_task(TaskTime::Before);
            mesh.run_task(1, outcome);
            mesh.steer(RolloutOperation::Abort).unwrap();
            mesh.roll_out(mesh.new_release);
            mesh
        };
        assert_eq!(later(failed()).outcome(), None);
        assert_eq!(later(unknown()).outcome(), Some(unknown()));
        assert!(later(unknown()).grant_task(1).is_err());
        later(TaskOutcome::Succeeded).grant_restart().unwrap();
    }

    #[test]
    fn late_duplicate_command_does_not_rerun_a_task() {
        let mut mesh = with_task(TaskTime::Before);
        mesh.run_task(1, failed());
        let (group, rollout, person) = (mesh.group.clone(), mesh.rollout, "ann".to_owned());
        let (task, permit) = ("migrate".parse().unwrap(), mesh.task().permit);
        let again =
            ClusterCommand::SettleTask { group, rollout, task, permit, is_done: false, person };
        mesh.submit_ok(1, again.clone());
        mesh.run_task(1, unknown());
        assert!(mesh.submit(1, again).outcome.is_err());
        assert_eq!(mesh.outcome(), Some(unknown()));
    }

    #[test]
    fn rollback_to_a_never_completed_release_runs_its_task() {
        let mut mesh = with_task(TaskTime::Before);
        mesh.steer(RolloutOperation::Abort).unwrap();
        let applied =
            mesh.submit(1, ClusterCommand::CreateRollout(mesh.rollback(mesh.new_release)));
        mesh.rollout = RolloutId(applied.index);
        assert!(mesh.grant_restart().is_err());
        mesh.run_task(1, TaskOutcome::Succeeded);
        mesh.grant_restart().unwrap();
    }

    #[test]
    fn task_outcomes_are_kept_until_a_rollout_completes_the_release() {
        let mut mesh = with_task(TaskTime::Before);
        mesh.run_task(1, unknown());
        mesh.steer(RolloutOperation::Abort).unwrap();
        let stable = mesh.cluster.groups()[&mesh.group].stable.unwrap();
        for _ in 0..20 {
            let applied = mesh.submit(1, ClusterCommand::CreateRollout(mesh.rollback(stable)));
            mesh.rollout = RolloutId(applied.index);
            mesh.steer(RolloutOperation::Abort).unwrap();
        }
        mesh.roll_out(mesh.new_release);
        assert_eq!(mesh.outcome(), Some(unknown()));
    }

    #[test]
    fn a_server_with_a_failed_release_makes_room_for_the_task_of_the_next_one() {
        let mut mesh = TestCluster::new(3, "1");
        let (bad, stable) = (mesh.new_release, mesh.cluster.groups()[&mesh.group].stable.unwrap());
        mesh.grant(&[2], PermitKind::Restart, &[]).unwrap();
        mesh.begin(2).unwrap();
        mesh.steer(RolloutOperation::Abort).unwrap();
        let summary = TaskSummary {
            name: "migrate".parse().unwrap(),
            when: TaskTime::Before,
            each_server: false,
        };
        let (left, next) =
            (mesh.rollout, mesh.register_with_tasks(&test_signer().1, 3, vec![summary]));
        assert_eq!(mesh.cluster.permit_of(node(2)).unwrap().step().unwrap().release, bad);
        mesh.roll_out(next);
        assert!(mesh.grant_task(1).is_err(), "the cap is used up");
        mesh.close(
            2,
            2,
            CloseProof::Ready { release: stable, rollout: left, settings: Default::default() },
        )
        .unwrap();
        mesh.run_task(1, TaskOutcome::Succeeded);
        mesh.grant_restart().unwrap();
    }

    #[test]
    fn a_task_does_not_begin_once_its_rollout_has_stopped() {
        let mut mesh = with_task(TaskTime::Before);
        mesh.grant_task(1).unwrap();
        mesh.begin(1).unwrap();
        mesh.steer(RolloutOperation::Abort).unwrap();
        assert!(mesh.begin(1).is_err(), "the first answer came too late");
        mesh.close(1, 1, CloseProof::NeverBegan).unwrap();
    }

    #[test]
    fn task_left_running_by_an_aborted_rollout_is_not_started_twice() {
        let mut mesh = with_task(TaskTime::Before);
        mesh.grant_task(1).unwrap();
        mesh.begin(1).unwrap();
        mesh.steer(RolloutOperation::Abort).unwrap();
        mesh.roll_out(mesh.new_release);
        assert!(mesh.grant_task(2).is_err());
        mesh.close(1, 1, CloseProof::TaskEnded(TaskOutcome::Succeeded)).unwrap();
        assert!(mesh.grant_task(2).is_err());
        mesh.grant_restart().unwrap();
    }

    #[test]
    fn a_rollout_ends_after_its_last_task() {
        let mut mesh = with_task(TaskTime::After);
        mesh.grant_restart().unwrap();
        mesh.close(2, 2, CloseProof::NeverBegan).unwrap();
        let found_on_target = mesh.cluster.groups()[&mesh.group].counted_members().collect();
        let verdict = Some(crate::log::command::RolloutVerdict::Done);
        let done = Decision { verdict, already_updated: found_on_target, ..mesh.decision() };
        assert!(mesh.submit(1, ClusterCommand::Decide(done)).outcome.is_err());
        mesh.run_task(3, TaskOutcome::Succeeded);
        mesh.complete();
    }
}
