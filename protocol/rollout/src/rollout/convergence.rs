//! Catching up stale servers, which missed a rollout or rollback that has ended (rule Convergence
//! of `docs/safety.md`).
//!
//! A stale server without traffic installs the group's release by itself, because that disrupts
//! nothing. A stale server that is serving needs a permit to go out of service, so the leader
//! starts a catch-up rollout.

use super::state::{Rollout, RolloutDirection, RolloutPhase};
use crate::group::state::{Group, MemberState};
use crate::log::command::{CatchUp, NewRollout};
use crate::log::event::{ClusterEvent, CommandRejection};
use crate::log::signed_command::VerifiedCommand;
use crate::state::ClusterState;
use crate::task::state::{RolloutTask, TaskProgress};
use baton_base::id::{GroupName, LogIndex, NodeId, ReleaseId};

/// Shown in place of an admin's name for a rollout that the leader started.
const CATCH_UP_AUTHOR: &str = "baton, for servers that had missed a rollout";

impl Rollout {
    /// Returns whether the rollout has ended with one release for all servers. An aborted one has
    /// not.
    pub fn is_settled(&self) -> bool {
        matches!(self.phase, RolloutPhase::Done | RolloutPhase::RolledBack { .. })
    }
}

impl Group {
    /// Returns whether the last rollout has ended with one release for all servers.
    pub fn is_settled(&self) -> bool {
        self.rollouts.last().is_some_and(Rollout::is_settled)
    }

    /// Returns the tasks of the group's release that run on each server, and have not run on
    /// `node`.
    pub fn missed_tasks(&self, node: NodeId) -> impl Iterator<Item = &RolloutTask> {
        self.tasks_on_each_server().filter(move |task| !task.progress.done.contains(&node))
    }

    fn tasks_on_each_server(&self) -> impl Iterator<Item = &RolloutTask> {
        let ran_stable_tasks = |rollout: &&Rollout| {
            Some(rollout.release) == self.stable
                && rollout.is_settled()
                && !rollout.tasks.is_empty()
        };
        let tasks =
            self.rollouts.iter().rfind(ran_stable_tasks).into_iter().flat_map(|it| &it.tasks);
        tasks.filter(|task| task.summary.each_server)
    }

    /// Returns whether a member that last proved `running` has missed a rollout that has ended.
    fn is_stale(&self, running: Option<ReleaseId>) -> bool {
        let mut unsettled_rollouts = self.rollouts.iter().rev().take_while(|it| !it.is_settled());
        match running {
            Some(release) => {
                Some(release) != self.stable && !unsettled_rollouts.any(|it| it.release == release)
            }
            None => unsettled_rollouts.next().is_none(),
        }
    }
}

impl ClusterState {
    /// Returns the release that `node` should start with, if its service in the group `name`
    /// currently has no traffic.
    pub fn desired_release(&self, name: &GroupName, node: NodeId) -> Option<ReleaseId> {
        let group = self.groups.get(name)?;
        let member = group.members.get(&node)?;
        let is_running_rollback = |rollout: &&Rollout| {
            rollout.may_start() && !rollout.is_catch_up && group.is_rolling_back()
        };
        let rollback_target =
            group.active_rollout().filter(is_running_rollback).and_then(Rollout::target);
        let begun_permit = self.permit_in(name, node).filter(|it| it.has_begun());
        if let Some(step) = begun_permit.and_then(|it| it.step()) {
            return rollback_target
                .or(group.stable)
                .filter(|release| *release == step.release && !step.only_prepares);
        }
        match member.state {
            MemberState::New => group.installable_release(),
            _ if !group.is_stale(member.running) => rollback_target.or(member.running),
            // The release must not meet a database that it has not migrated. Only a rollout runs
            // tasks.
            _ if group.missed_tasks(node).next().is_some() => None,
            _ => rollback_target.or(group.stable),
        }
    }

    /// Records the release that a member has installed by itself.
    pub(crate) fn record_catch_up(
        &mut self,
        name: &GroupName,
        node: NodeId,
        release: ReleaseId,
    ) -> Vec<ClusterEvent> {
        if self.permit_in(name, node).is_some() || self.desired_release(name, node) != Some(release)
        {
            return Vec::new();
        }
        self.set_running(name, node, Some(release));
        vec![ClusterEvent::GroupChanged(name.clone())]
    }

    /// Rolls out the group's stable release again, for servers that serve another one.
    pub(crate) fn catch_up(
        &mut self,
        index: LogIndex,
        verified: &VerifiedCommand,
        CatchUp { group: name, expected_generation: expected, servers }: &CatchUp,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let group = self.group(name)?;
        let release = group.stable.filter(|_| group.is_settled());
        let release = release
            .ok_or_else(|| CommandRejection::InvalidState(format!("{name} is not at rest")))?;
        let tasks = catch_up_tasks(group, release);
        let new_rollout = NewRollout {
            group: name.clone(),
            release,
            expected_generation: *expected,
            direction: RolloutDirection::Back,
            person: CATCH_UP_AUTHOR.to_owned(),
            skips_error_guard: false,
            allow_downtime: false,
            canary: None,
        };
        let events = self.create_rollout(index, verified, &new_rollout)?;
        let rollout = self.active_rollout_mut(name)?;
        (rollout.is_catch_up, rollout.tasks) = (true, tasks);
        for (node, member) in self.group_mut(name)?.members_mut() {
            if servers.contains(node) && member.running == Some(release) {
                member.running = None;
            }
        }
        Ok(events)
    }
}

/// Returns the per-server tasks of `release`, reset so that they run only on the stale members.
fn catch_up_tasks(group: &Group, release: ReleaseId) -> Vec<RolloutTask> {
    let is_up_to_date = |node: &NodeId| {
        let member = group.members.get(node);
        member.is_some_and(|member| {
            member.running == Some(release) || member.state == MemberState::New
        })
    };
    let reset_task = |task: &RolloutTask| {
        let mut done_servers = task.progress.done.clone();
        done_servers.extend(group.present_members().filter(is_up_to_date));
        let servers = TaskProgress { done: done_servers, last_server: None };
        RolloutTask {
            summary: task.summary.clone(),
            outcome: None,
            permit: None,
            progress: servers,
        }
    };
    group.tasks_on_each_server().map(reset_task).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::absence::PresenceChange;
    use crate::log::command::{ClusterCommand, RolloutOperation};
    use crate::tests::{TestCluster, node};

    /// Returns a mesh in which node 3 is absent from a rollout that is under way.
    fn mesh_with_node_3_absent() -> TestCluster {
        let mut mesh = TestCluster::new(3, "1");
        let presence = PresenceChange { group: mesh.group.clone(), node: node(3), is_absent: true };
        mesh.submit_ok(1, ClusterCommand::SetPresence(presence));
        mesh
    }

    fn wants_the_new_release(mesh: &TestCluster) -> bool {
        mesh.cluster.desired_release(&mesh.group, node(3)) == Some(mesh.new_release)
    }

    #[test]
    fn only_a_rollout_that_has_ended_with_one_release_makes_a_server_stale() {
        let mut mesh = mesh_with_node_3_absent();
        assert!(!wants_the_new_release(&mesh));
        mesh.complete();
        assert!(wants_the_new_release(&mesh));

        let mut mesh = mesh_with_node_3_absent();
        mesh.steer(RolloutOperation::Abort).unwrap();
        assert!(!wants_the_new_release(&mesh));
    }

    #[test]
    fn a_deployment_replaces_a_catch_up() {
        let mut mesh = mesh_with_node_3_absent();
        mesh.complete();
        let expected = mesh.cluster.groups()[&mesh.group].generation;
        let servers = [node(2)].into();
        mesh.submit_ok(
            1,
            ClusterCommand::CatchUp(CatchUp {
                group: mesh.group.clone(),
                expected_generation: expected,
                servers,
            }),
        );
        assert!(
            mesh.cluster.groups()[&mesh.group].active_rollout().is_some_and(|it| it.is_catch_up)
        );
        let next = mesh.register_changed(3, |_| ());
        mesh.roll_out(next);
        assert_eq!(
            mesh.cluster.groups()[&mesh.group].active_rollout().map(|it| it.release),
            Some(next)
        );
    }
}
