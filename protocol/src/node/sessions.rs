//! Connections of a node, and how far each is trusted.
//!
//! A peer that cannot prove its membership gets no data and no information.

use std::collections::BTreeMap;

use baton_base::id::{MeshId, NodeId};
use baton_base::limits::NODES_MAX;
use baton_mesh::trust::certificate::NodeCertificate;
use baton_mesh::trust::chain;
use baton_mesh::trust::token::KnownVoters;
use baton_rollout::fleet::Fleet;

/// Maximum number of connections. All members connect to the leader. Further connections are closed.
const SESSIONS_MAX: usize = NODES_MAX;

/// Trust in a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionTrust {
    /// Node that has not shown its proof of membership.
    Unproven,
    /// Node with a valid proof that is not in the roster of this node.
    Candidate(NodeCertificate),
    /// Member of the mesh.
    Member,
}

/// Open connections.
#[derive(Debug, Default)]
pub struct Sessions {
    open: BTreeMap<NodeId, SessionTrust>,
}

/// Reason for closing a connection.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// Proof of membership that is not valid.
    #[error("its proof of membership is not valid: {0}")]
    Proof(String),
    /// Node that was removed from the mesh.
    #[error("it was removed from the mesh")]
    Removed,
    /// Connection above the limit.
    #[error("too many connections")]
    Full,
}

impl Sessions {
    /// Records a new connection.
    ///
    /// # Errors
    /// There are too many connections.
    pub fn open(&mut self, node: NodeId) -> Result<(), Denied> {
        if self.open.len() >= SESSIONS_MAX {
            return Err(Denied::Full);
        }
        self.open.insert(node, SessionTrust::Unproven);
        Ok(())
    }

    /// Records the end of a connection.
    pub fn close(&mut self, node: NodeId) {
        self.open.remove(&node);
    }

    /// Returns how far the connection to `node` is trusted, or `None` if there is no connection.
    pub fn standing(&self, node: NodeId) -> Option<&SessionTrust> {
        self.open.get(&node)
    }

    /// Returns whether `node` is a connected member.
    pub fn is_member(&self, node: NodeId) -> bool {
        self.standing(node) == Some(&SessionTrust::Member)
    }

    /// Returns the connected members.
    pub fn members(&self) -> impl Iterator<Item = NodeId> {
        self.open.iter().filter(|(_, it)| **it == SessionTrust::Member).map(|(node, _)| *node)
    }

    /// Checks the proof of a peer. The peer is a member if it is in the roster, or if a newer token names it
    /// (`vouched`).
    ///
    /// # Errors
    /// The proof is not valid, or the peer was removed.
    pub fn prove(
        &mut self,
        mesh: MeshId,
        fleet: &Fleet,
        vouched: bool,
        node: NodeId,
        certificate: &NodeCertificate,
    ) -> Result<SessionTrust, Denied> {
        // The log admitted the member with exactly this certificate, so its signatures need no second check.
        let admitted = fleet.members().get(&node).is_some_and(|it| it.certificate == *certificate);
        if !admitted {
            chain::verify(mesh, certificate).map_err(|error| Denied::Proof(error.to_string()))?;
        }
        if certificate.node != node {
            return Err(Denied::Proof("it is another node's".to_owned()));
        }
        if fleet.removed().contains_key(&node) {
            return Err(Denied::Removed);
        }
        let known = vouched || fleet.members().contains_key(&node);
        let standing =
            if known { SessionTrust::Member } else { SessionTrust::Candidate(certificate.clone()) };
        self.open.insert(node, standing.clone());
        Ok(standing)
    }

    /// Updates all connections to the roster. Returns the peers that became members, and those that are no longer
    /// members. Peers that a newer token names stay members while the roster is older than the token.
    pub fn follow(
        &mut self,
        me: NodeId,
        fleet: &Fleet,
        voters: &KnownVoters,
    ) -> Vec<(NodeId, SessionTrust)> {
        let mut changed = Vec::new();
        for (node, standing) in &mut self.open {
            let member =
                voters.vouch_for(*node, fleet.applied()) || fleet.members().contains_key(node);
            let believed = *standing == SessionTrust::Member && fleet.members().contains_key(&me);
            if member && matches!(standing, SessionTrust::Candidate(_)) {
                *standing = SessionTrust::Member;
                changed.push((*node, standing.clone()));
            } else if fleet.removed().contains_key(node) || (believed && !member) {
                *standing = SessionTrust::Unproven;
                changed.push((*node, standing.clone()));
            }
        }
        changed
    }
}
