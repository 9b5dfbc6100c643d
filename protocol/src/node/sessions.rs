//! The open connections of a node, and how far each peer is trusted.
//!
//! A peer that cannot prove its membership gets no data and no information.

use std::collections::BTreeMap;

use baton_base::id::{MeshId, NodeId};
use baton_base::limits::NODES_MAX;
use baton_mesh::trust::certificate::NodeCertificate;
use baton_mesh::trust::chain;
use baton_mesh::trust::token::KnownVoters;
use baton_rollout::state::ClusterState;

/// Maximum number of connections. All members connect to the leader. Further connections are
/// closed.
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

#[derive(Debug, Default)]
pub struct Sessions {
    open: BTreeMap<NodeId, SessionTrust>,
}

/// Reason for closing a connection.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SessionError {
    #[error("its proof of membership is not valid: {0}")]
    Proof(String),
    #[error("it was removed from the mesh")]
    Removed,
    #[error("too many connections")]
    Full,
}

impl Sessions {
    /// Records a new connection.
    ///
    /// # Errors
    /// There are too many connections.
    pub fn open(&mut self, node: NodeId) -> Result<(), SessionError> {
        if self.open.len() >= SESSIONS_MAX {
            return Err(SessionError::Full);
        }
        self.open.insert(node, SessionTrust::Unproven);
        Ok(())
    }

    pub fn close(&mut self, node: NodeId) {
        self.open.remove(&node);
    }

    /// Returns how far the connection to `node` is trusted, or `None` if there is no connection.
    pub fn trust(&self, node: NodeId) -> Option<&SessionTrust> {
        self.open.get(&node)
    }

    /// Returns whether `node` is a connected member.
    pub fn is_member(&self, node: NodeId) -> bool {
        self.trust(node) == Some(&SessionTrust::Member)
    }

    /// Returns the connected members.
    pub fn members(&self) -> impl Iterator<Item = NodeId> {
        self.open.iter().filter(|(_, it)| **it == SessionTrust::Member).map(|(node, _)| *node)
    }

    /// Checks the proof of a peer. The peer is a member if it is in the roster (the member list in
    /// the log), or if a join token that is newer than the roster lists it (`is_listed_in_token`).
    ///
    /// # Errors
    /// The proof is not valid, or the peer was removed.
    pub fn prove(
        &mut self,
        mesh: MeshId,
        cluster: &ClusterState,
        is_listed_in_token: bool,
        node: NodeId,
        certificate: &NodeCertificate,
    ) -> Result<SessionTrust, SessionError> {
        // The log admitted the member with exactly this certificate, so its signatures need no
        // second check.
        let has_logged_certificate =
            cluster.members().get(&node).is_some_and(|it| it.certificate == *certificate);
        if !has_logged_certificate {
            chain::verify(mesh, certificate)
                .map_err(|error| SessionError::Proof(error.to_string()))?;
        }
        if certificate.node != node {
            return Err(SessionError::Proof("it is another node's".to_owned()));
        }
        if cluster.removed().contains_key(&node) {
            return Err(SessionError::Removed);
        }
        let is_member = is_listed_in_token || cluster.members().contains_key(&node);
        let trust = if is_member {
            SessionTrust::Member
        } else {
            SessionTrust::Candidate(certificate.clone())
        };
        self.open.insert(node, trust.clone());
        Ok(trust)
    }

    /// Updates all connections to the roster. Returns the peers that became members, and those that
    /// are no longer members. Peers that a newer token names stay members while the roster is older
    /// than the token.
    pub fn apply_roster(
        &mut self,
        me: NodeId,
        cluster: &ClusterState,
        voters: &KnownVoters,
    ) -> Vec<(NodeId, SessionTrust)> {
        let mut trust_changes = Vec::new();
        for (node, trust) in &mut self.open {
            let is_member =
                voters.vouch_for(*node, cluster.applied()) || cluster.members().contains_key(node);
            let was_trusted = *trust == SessionTrust::Member && cluster.members().contains_key(&me);
            if is_member && matches!(trust, SessionTrust::Candidate(_)) {
                *trust = SessionTrust::Member;
                trust_changes.push((*node, trust.clone()));
            } else if cluster.removed().contains_key(node) || (was_trusted && !is_member) {
                *trust = SessionTrust::Unproven;
                trust_changes.push((*node, trust.clone()));
            }
        }
        trust_changes
    }
}
