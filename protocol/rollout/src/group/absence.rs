//! Absent servers (rule Absence of `docs/safety.md`).
//!
//! A server that is unreachable or cannot write for a while is marked absent, unless a balancer
//! may send to it. Until it returns, it does not count toward the size of its group, from which the
//! cap (how many servers may be out of service) is computed.

use serde::{Deserialize, Serialize};

use super::state::{Group, MemberState};
use crate::log::event::{ClusterEvent, CommandRejection};
use crate::state::ClusterState;
use crate::task::state::TaskOutcome;
use baton_base::id::{GroupName, NodeId};
use baton_base::mutant::{self, Mutant};

/// The leader's decision that a server is absent or has returned.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PresenceChange {
    pub group: GroupName,
    pub node: NodeId,
    pub is_absent: bool,
}

impl Group {
    pub fn absent_members(&self) -> impl Iterator<Item = NodeId> {
        let absent = self.members.iter().filter(|(_, it)| it.state == MemberState::Absent);
        absent.map(|(node, _)| *node)
    }

    pub fn is_absent(&self, node: NodeId) -> bool {
        self.members.get(&node).is_some_and(|it| it.state == MemberState::Absent)
    }

    /// Returns whether one more member may be marked absent. If many vanish at once, the network is
    /// the likely cause, and the few that remain must not restart as if they were the whole group.
    pub fn can_spare_one(&self) -> bool {
        let (absent_count, counted_members) =
            (self.absent_members().count(), self.counted_members().count());
        // At most a third of the members may be absent, but always at least one.
        let is_below_limit = absent_count < ((absent_count + counted_members) / 3).max(1);
        counted_members > 1 && (is_below_limit || mutant::active(Mutant::TooManyAbsent))
    }
}

impl ClusterState {
    /// Returns whether `node` is absent from any group. An absent node gets no maintenance permit,
    /// because the permit would not count against the cap until the node returns.
    pub fn is_absent(&self, node: NodeId) -> bool {
        self.groups.values().any(|group| group.is_absent(node))
    }

    pub(crate) fn set_presence(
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
        // The permit of an absent holder still counts against the cap.
        let permit_id = self.permit_in(name, *node).map(|permit| permit.id);
        if let Some(permit) = permit_id.and_then(|id| self.permits.get_mut(&id)) {
            permit.also_counts_in.insert(name.clone());
        }
        let group = self.group_mut(name)?;
        if let Some(member) = group.members_mut().get_mut(node) {
            member.state = if *is_absent { MemberState::Absent } else { MemberState::Counted };
        }
        if !is_absent {
            reopen_tasks(group, *node);
            // Grants decided before this entry did not count the server as unavailable, so they
            // must be rejected.
            self.unproven_close_index = self.applied_index;
        }
        let group = self.group_mut(name)?;
        group.generation = group.generation.next();
        Ok(vec![ClusterEvent::GroupChanged(name.clone())])
    }
}

/// Reopens the active rollout's per-server tasks that finished while `node` was absent.
fn reopen_tasks(group: &mut Group, node: NodeId) {
    let tasks = group.active_rollout_mut().into_iter().flat_map(|rollout| &mut rollout.tasks);
    for task in tasks.filter(|task| task.summary.each_server && !task.progress.done.contains(&node))
    {
        task.outcome.take_if(|outcome| *outcome == TaskOutcome::Succeeded);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::command::ClusterCommand;
    use crate::tests::{TestCluster, node};

    fn set(mesh: &mut TestCluster, number: u8, is_absent: bool) -> bool {
        let presence = PresenceChange { group: mesh.group.clone(), node: node(number), is_absent };
        mesh.submit(1, ClusterCommand::SetPresence(presence)).outcome.is_ok()
    }

    #[test]
    fn absence_is_limited_to_a_third_but_always_allowed_for_one_server() {
        for (servers, most) in [(2, 1), (5, 1), (6, 2), (9, 3)] {
            let mut mesh = TestCluster::new(servers, "1");
            let absent = (1..=servers).filter(|number| set(&mut mesh, *number, true)).count();
            assert_eq!(absent, most, "of {servers}");
        }
    }

    #[test]
    fn returning_server_lets_another_become_absent() {
        let mut mesh = TestCluster::new(3, "1");
        assert!(set(&mut mesh, 2, true) && !set(&mut mesh, 3, true) && !set(&mut mesh, 3, false));
        assert!(set(&mut mesh, 2, false) && set(&mut mesh, 3, true));
        assert_eq!(Vec::from_iter(mesh.cluster.groups()[&mesh.group].absent_members()), [node(3)]);
    }
}
