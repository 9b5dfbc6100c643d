//! Absent servers, which leave the count of their group until they are back (rule Absence of `docs/safety.md`).

use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::cluster::ClusterState;
use crate::cluster::event::{ClusterEvent, CommandRejection};
use crate::cluster::group::{Group, MemberState};
use crate::cluster::task::TaskOutcome;
use baton_base::id::{GroupName, NodeId};
use baton_base::mutant::{self, Mutant};

/// Shortest `absent_after`. A restart of a daemon takes less.
pub const ABSENT_AFTER_MIN: Duration = Duration::from_secs(10);

/// Silence after which a server that gets no users leaves the count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AbsentAfter {
    /// The server leaves after this time.
    Silence(Duration),
    /// Only a person takes a server out of the count.
    Never,
}

impl Default for AbsentAfter {
    fn default() -> Self {
        Self::Silence(Duration::from_secs(600))
    }
}

impl AbsentAfter {
    /// Returns the setting for a number of milliseconds, in which 0 stands for never.
    pub fn from_millis(millis: u64) -> Self {
        if millis == 0 { Self::Never } else { Self::Silence(Duration::from_millis(millis)) }
    }

    /// Returns the time, if there is one.
    pub fn duration(self) -> Option<Duration> {
        let Self::Silence(time) = self else { return None };
        Some(time)
    }
}

/// Finding of the leader that a server is absent, or is back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PresenceChange {
    /// Group of the server.
    pub group: GroupName,
    /// Server that leaves the count, or returns to it.
    pub node: NodeId,
    /// Whether the server is absent from now on.
    pub is_absent: bool,
}

impl Group {
    /// Returns the absent members.
    pub fn absent(&self) -> impl Iterator<Item = NodeId> {
        let absent = self.members.iter().filter(|(_, it)| it.standing == MemberState::Absent);
        absent.map(|(node, _)| *node)
    }

    /// Returns whether `node` is absent.
    pub fn is_absent(&self, node: NodeId) -> bool {
        self.members.get(&node).is_some_and(|it| it.standing == MemberState::Absent)
    }

    /// Returns whether one more member may become absent. If many are gone at once, the network is the likely cause, and the
    /// few that are left must not restart as if they were the whole group.
    pub fn can_spare_one(&self) -> bool {
        let (absent, counted) = (self.absent().count(), self.counted().count());
        let is_within = absent < ((absent + counted) / 3).max(1);
        counted > 1 && (is_within || mutant::active(Mutant::TooManyAbsent))
    }
}

impl ClusterState {
    /// Returns whether `node` is absent from a group. It gets no permit for maintenance then, which would count only later.
    pub fn is_absent(&self, node: NodeId) -> bool {
        self.groups.values().any(|group| group.is_absent(node))
    }

    pub(super) fn set_presence(
        &mut self,
        presence: &PresenceChange,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let PresenceChange { group: name, node, is_absent } = presence;
        let group = self.group(name)?;
        let is_allowed = match is_absent {
            true => group.counts(*node) && group.can_spare_one(),
            false => group.is_absent(*node),
        };
        if !is_allowed {
            let text = format!("the count of {name} has changed, or too many are absent");
            return Err(CommandRejection::InvalidState(text));
        }
        // The permit of an absent holder goes on using up the cap.
        let held = self.permit_in(name, *node).map(|permit| permit.id);
        if let Some(permit) = held.and_then(|id| self.permits.get_mut(&id)) {
            permit.also_in.insert(name.clone());
        }
        let group = self.group_mut(name)?;
        if let Some(member) = group.members_mut().get_mut(node) {
            member.standing = if *is_absent { MemberState::Absent } else { MemberState::Counted };
        }
        if !is_absent {
            reopen_tasks(group, *node);
            // A grant that was judged before this entry has left the server out of U.
            self.closed_unproven = self.applied;
        }
        let group = self.group_mut(name)?;
        group.generation = group.generation.next();
        Ok(vec![ClusterEvent::GroupChanged(name.clone())])
    }
}

/// Lets the rollout under way run its tasks for each server on one that was absent when they ended.
fn reopen_tasks(group: &mut Group, node: NodeId) {
    let tasks = group.active_mut().into_iter().flat_map(|rollout| &mut rollout.tasks);
    for task in tasks.filter(|task| task.title.each_server && !task.servers.done.contains(&node)) {
        task.outcome.take_if(|outcome| *outcome == TaskOutcome::Succeeded);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::command::ClusterCommand;
    use crate::cluster::tests::{TestCluster, node};

    fn set(mesh: &mut TestCluster, number: u8, is_absent: bool) -> bool {
        let presence = PresenceChange { group: mesh.group.clone(), node: node(number), is_absent };
        mesh.submit(1, ClusterCommand::SetPresence(presence)).outcome.is_ok()
    }

    #[test]
    fn absence_is_limited_to_a_third_but_always_allowed_for_one_server() {
        for (servers, most) in [(2, 1), (5, 1), (6, 2), (9, 3)] {
            let mut mesh = TestCluster::new(servers, "1");
            mesh.raise_level();
            let absent = (1..=servers).filter(|number| set(&mut mesh, *number, true)).count();
            assert_eq!(absent, most, "of {servers}");
        }
    }

    #[test]
    fn returning_server_lets_another_become_absent() {
        let mut mesh = TestCluster::new(3, "1");
        mesh.raise_level();
        assert!(set(&mut mesh, 2, true) && !set(&mut mesh, 3, true) && !set(&mut mesh, 3, false));
        assert!(set(&mut mesh, 2, false) && set(&mut mesh, 3, true));
        assert_eq!(Vec::from_iter(mesh.cluster.groups()[&mesh.group].absent()), [node(3)]);
    }
}
