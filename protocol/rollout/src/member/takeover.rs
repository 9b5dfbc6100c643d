//! Takeover of the mesh by one server, after the majority of the voters was lost.

use super::state::TokenOnRemoval;
use crate::log::event::{ClusterEvent, CommandRejection};
use crate::state::ClusterState;
use baton_base::id::LogIndex;
use baton_mesh::consensus::VoterSet;
use baton_mesh::trust::takeover::SignedTakeover;

impl ClusterState {
    /// Returns a copy of this state with other voters, as the start of a log that begins after
    /// `start_index`.
    #[must_use]
    pub fn continued_at(&self, start_index: LogIndex, voters: &VoterSet) -> Self {
        let mut cluster = self.clone();
        cluster.set_voters(voters);
        (cluster.applied_index, cluster.migrated_term) = (start_index, None);
        cluster
    }

    /// Removes the lost servers. An admin has declared them off, so their permits to be out of
    /// service are closed.
    pub(crate) fn record_takeover(
        &mut self,
        signed: &SignedTakeover,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let (mesh, _) = self.mesh.as_ref().ok_or(CommandRejection::NotMember)?;
        let takeover =
            signed.verify(*mesh).map_err(|error| CommandRejection::Untrusted(error.to_string()))?;
        let mut events = vec![ClusterEvent::RosterChanged];
        for node in takeover.lost_servers {
            if self.members.contains_key(&node) && !self.is_voter(node) {
                events.extend(self.remove(node, TokenOnRemoval::Withdrawn)?);
                while let Some((id, phase)) = self.permit_of(node).map(|it| (it.id, it.phase)) {
                    events.extend(self.close_by_override(id, phase, true)?);
                }
            }
        }
        Ok(events)
    }
}
