//! Stale servers: those that have missed a rollout or a rollback which has ended (rule Convergence of `docs/safety.md`).
//!
//! A stale server that has no users installs the group's release by itself, which takes nothing away. One that serves needs a
//! permit, and so a rollout, which the leader starts.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::fleet::Fleet;
use crate::fleet::command::{Direction, NewRollout};
use crate::fleet::event::{Event, Refusal};
use crate::fleet::group::{Group, Standing};
use crate::fleet::rollout::{Rollout, RolloutPhase};
use crate::fleet::signed_command::VerifiedCommand;
use crate::fleet::task::{Task, TaskServers};
use baton_base::id::{Generation, GroupName, LogIndex, NodeId, ReleaseId};
use baton_base::level::Level;

/// Name that stands for a person in a rollout that the leader has begun.
const CATCH_UP: &str = "baton, for servers that had missed a rollout";

/// Decision of the leader to bring stale servers to the group's release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatchUp {
    /// Group of the servers.
    pub group: GroupName,
    /// Generation of the group that was judged.
    pub expected: Generation,
    /// Servers that run another release. The log does not know that of one whose disk was restored.
    pub servers: BTreeSet<NodeId>,
}

impl Rollout {
    /// Returns whether the rollout has ended with one release for all servers. An aborted one has not.
    pub fn is_settled(&self) -> bool {
        matches!(self.phase, RolloutPhase::Done | RolloutPhase::RolledBack { .. })
    }
}

impl Group {
    /// Returns whether the last rollout has ended with one release for all servers.
    pub fn is_settled(&self) -> bool {
        self.rollouts.last().is_some_and(Rollout::is_settled)
    }

    /// Returns the tasks of the group's release that run on each server, and have not run on `node`.
    pub fn missed_tasks(&self, node: NodeId) -> impl Iterator<Item = &Task> {
        self.tasks_on_each_server().filter(move |task| !task.servers.done.contains(&node))
    }

    fn tasks_on_each_server(&self) -> impl Iterator<Item = &Task> {
        let has_run = |it: &&Rollout| {
            Some(it.release) == self.stable && it.is_settled() && !it.tasks.is_empty()
        };
        let tasks = self.rollouts.iter().rfind(has_run).into_iter().flat_map(|it| &it.tasks);
        tasks.filter(|task| task.title.each_server)
    }

    /// Returns whether a member that last proved `running` has missed a rollout that has ended.
    fn is_stale(&self, running: Option<ReleaseId>) -> bool {
        let mut later = self.rollouts.iter().rev().take_while(|it| !it.is_settled());
        match running {
            Some(release) => Some(release) != self.stable && !later.any(|it| it.release == release),
            None => later.next().is_none(),
        }
    }
}

impl Fleet {
    /// Returns the release with which `node` is to come back, if its service in the group `name` has no users now.
    pub fn wanted_release(&self, name: &GroupName, node: NodeId) -> Option<ReleaseId> {
        let group = self.groups.get(name).filter(|_| self.level >= Level::FOURTH)?;
        let member = group.members.get(&node)?;
        let moves_back = |it: &&Rollout| it.may_start() && !it.catches_up && group.is_going_back();
        let back = group.active().filter(moves_back).and_then(Rollout::target);
        let begun = self.permit_in(name, node).filter(|it| it.has_begun());
        if let Some(step) = begun.and_then(|it| it.step()) {
            return back.or(group.stable).filter(|it| *it == step.release && !step.prepares);
        }
        match member.standing {
            Standing::New => group.installable(),
            _ if !group.is_stale(member.running) => back.or(member.running),
            // The release must not meet a database that it has not migrated. Only a rollout runs tasks.
            _ if group.missed_tasks(node).next().is_some() => None,
            _ => back.or(group.stable),
        }
    }

    /// Records the release that a member has installed by itself.
    pub(super) fn caught_up(
        &mut self,
        name: &GroupName,
        node: NodeId,
        release: ReleaseId,
    ) -> Vec<Event> {
        if self.permit_in(name, node).is_some() || self.wanted_release(name, node) != Some(release)
        {
            return Vec::new();
        }
        self.set_running(name, node, Some(release));
        vec![Event::GroupChanged(name.clone())]
    }

    /// Rolls the release in service out again, for servers that serve another one.
    pub(super) fn catch_up(
        &mut self,
        index: LogIndex,
        verified: &VerifiedCommand,
        CatchUp { group: name, expected, servers }: &CatchUp,
    ) -> Result<Vec<Event>, Refusal> {
        let group = self.group(name)?;
        let release = group.stable.filter(|_| group.is_settled());
        let release = release.ok_or_else(|| Refusal::Order(format!("{name} is not at rest")))?;
        let tasks = tasks_for(group, release);
        let new = NewRollout {
            group: name.clone(),
            release,
            expected: *expected,
            direction: Direction::Back,
            person: CATCH_UP.to_owned(),
            skips_guard: false,
            allow_downtime: false,
        };
        let events = self.create_rollout(index, verified, &new)?;
        let rollout = self.active_mut(name)?;
        (rollout.catches_up, rollout.tasks) = (true, tasks);
        for (node, member) in self.group_mut(name)?.members_mut() {
            if servers.contains(node) && member.running == Some(release) {
                member.running = None;
            }
        }
        Ok(events)
    }
}

/// Returns the tasks of `release`, as they are still to run on the members that are behind.
fn tasks_for(group: &Group, release: ReleaseId) -> Vec<Task> {
    let is_there = |node: &NodeId| {
        let member = group.members.get(node);
        member.is_some_and(|it| it.running == Some(release) || it.standing == Standing::New)
    };
    let again = |task: &Task| {
        let mut done = task.servers.done.clone();
        done.extend(group.present().filter(is_there));
        let servers = TaskServers { done, last: None };
        Task { title: task.title.clone(), outcome: None, permit: None, servers }
    };
    group.tasks_on_each_server().map(again).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fleet::absence::Presence;
    use crate::fleet::command::{Command, Order};
    use crate::fleet::tests::{Mesh, node};

    /// Returns a mesh in which node 3 is absent from a rollout that is under way.
    fn without_the_third() -> Mesh {
        let mut mesh = Mesh::new(3, "1");
        mesh.raise_level();
        let presence = Presence { group: mesh.group.clone(), node: node(3), is_absent: true };
        mesh.ok(1, Command::SetPresence(presence));
        mesh
    }

    fn wants_the_new_release(mesh: &Mesh) -> bool {
        mesh.fleet.wanted_release(&mesh.group, node(3)) == Some(mesh.new)
    }

    #[test]
    fn only_a_rollout_that_has_ended_with_one_release_makes_a_server_stale() {
        let mut mesh = without_the_third();
        assert!(!wants_the_new_release(&mesh));
        mesh.complete();
        assert!(wants_the_new_release(&mesh));

        let mut mesh = without_the_third();
        mesh.steer(Order::Abort).unwrap();
        assert!(!wants_the_new_release(&mesh));
    }

    #[test]
    fn a_deployment_replaces_a_catch_up() {
        let mut mesh = without_the_third();
        mesh.complete();
        let expected = mesh.fleet.groups()[&mesh.group].generation;
        let servers = [node(2)].into();
        mesh.ok(1, Command::CatchUp(CatchUp { group: mesh.group.clone(), expected, servers }));
        assert!(mesh.fleet.groups()[&mesh.group].active().is_some_and(|it| it.catches_up));
        let next = mesh.register_changed(3, |_| ());
        mesh.roll_out(next);
        assert_eq!(mesh.fleet.groups()[&mesh.group].active().map(|it| it.release), Some(next));
    }
}
