//! Servers that leave the mesh in an orderly way. Their join token stays valid for other servers,
//! unlike that of a server that is removed after a break-in.

use serde::{Deserialize, Serialize};

use super::state::TokenOnRemoval;
use crate::log::event::{ClusterEvent, CommandRejection};
use crate::state::ClusterState;
use baton_base::id::NodeId;

/// Step by which a server leaves the mesh.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Departure {
    /// The submitting member has drained under a maintenance permit, and leaves all its groups. It
    /// stays in the roster for a moment, because a removed server would be disconnected before it
    /// learns of this entry.
    Leave { person: String },
    /// The leader removes a member that has left.
    Complete(NodeId),
    /// An operator removes a member.
    Dismiss { node: NodeId, person: String },
}

impl Departure {
    /// Returns the server that leaves when the member `by` submits this command.
    pub fn node(&self, by: NodeId) -> NodeId {
        match self {
            Self::Leave { .. } => by,
            Self::Complete(node) | Self::Dismiss { node, .. } => *node,
        }
    }
}

impl ClusterState {
    pub(crate) fn depart(
        &mut self,
        by: NodeId,
        departure: &Departure,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        match departure {
            Departure::Leave { .. } => self.leave(by),
            Departure::Complete(node) if !self.has_left(*node) => Err(
                CommandRejection::InvalidState(format!("{} has not left", self.node_name(*node))),
            ),
            Departure::Complete(node) | Departure::Dismiss { node, .. } => {
                self.remove(*node, TokenOnRemoval::Kept)
            }
        }
    }

    /// Returns whether `node` has left, and waits for its removal.
    pub fn has_left(&self, node: NodeId) -> bool {
        self.members.get(&node).is_some_and(|member| member.has_left)
    }

    fn leave(&mut self, node: NodeId) -> Result<Vec<ClusterEvent>, CommandRejection> {
        if self.has_left(node) {
            return Ok(Vec::new()); // the first answer was lost
        }
        self.check_not_voter(node)?;
        let has_drained = |permit: &&crate::permit::state::Permit| {
            let is_ongoing_work =
                permit.maintenance().is_some_and(|it| !it.is_upgrade() && !it.state.is_over());
            is_ongoing_work && permit.has_begun()
        };
        let not_drained_error =
            || CommandRejection::InvalidState("the server has not left its balancers".to_owned());
        let permit_id = self.permit_of(node).filter(has_drained).ok_or_else(not_drained_error)?.id;
        self.permits.remove(&permit_id);
        // Grants decided before this entry still counted the server as a member, so they must be
        // rejected.
        self.unproven_close_index = self.applied_index;
        let member = self.member_mut(node)?;
        (member.has_left, member.voter) = (true, None);
        let mut events =
            vec![ClusterEvent::RosterChanged, ClusterEvent::PermitChanged(permit_id, node)];
        events.extend(self.leave_all_groups(node));
        Ok(events)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::command::ClusterCommand;
    use crate::tests::{TestCluster, new_token, node};
    use baton_mesh::trust::certificate::ServerRights;

    #[test]
    fn a_server_that_has_not_drained_stays() {
        let mut mesh = TestCluster::new(3, "1");
        let leave = Departure::Leave { person: String::new() };
        assert!(mesh.submit(2, ClusterCommand::Depart(leave)).outcome.is_err());
        assert!(
            mesh.submit(1, ClusterCommand::Depart(Departure::Complete(node(2)))).outcome.is_err()
        );
        assert!(mesh.cluster.groups()[&mesh.group].counts(node(2)));
    }

    #[test]
    fn the_token_of_a_dismissed_server_admits_others() {
        let mut mesh = TestCluster::new(3, "1");
        mesh.submit_ok(
            1,
            ClusterCommand::Depart(Departure::Dismiss { node: node(3), person: String::new() }),
        );
        assert!(!mesh.cluster.members().contains_key(&node(3)));
        assert_eq!(mesh.join(4, &new_token(8, 99, ServerRights::all())), Ok(()));
    }
}
