//! Handles connections that open and close, and the proof of membership with which each one starts.

use std::sync::Arc;

use crate::node::Node;
use crate::node::event::Output;
use crate::node::sessions::{SessionError, SessionTrust};
use crate::replica;
use crate::wire::Message;
use baton_base::id::NodeId;
use baton_base::machine::Machine as _;
use baton_base::time::Instant;
use baton_mesh::membership::{self, ConnectionCommand, ConnectionEvent};
use baton_mesh::trust::certificate::NodeCertificate;
use baton_mesh::{consensus, swarm};

impl Node {
    pub(super) fn handle_connection_event(&mut self, now: Instant, event: ConnectionEvent) {
        match event {
            ConnectionEvent::Connected { node, level, .. } => {
                if let Err(error) = self.sessions.open(node) {
                    return self.hang_up(node, error.to_string());
                }
                self.peer_levels.open(node, level);
                self.membership.handle(now, membership::Input::Connection(event));
                self.send(node, &Message::Proof(self.config.certificate.clone()));
            }
            ConnectionEvent::Disconnected { node } => {
                self.sessions.close(node);
                self.peer_levels.close(node);
                self.membership.handle(now, membership::Input::Connection(event));
                self.replica.handle(now, replica::Input::Down(node));
                self.send_to_voter(now, consensus::Input::PeerLost(node));
                if self.leader == Some(node) && !self.is_voting() {
                    self.set_leader(now, None);
                }
            }
            ConnectionEvent::DialFailed { .. } => {
                self.membership.handle(now, membership::Input::Connection(event));
            }
        }
    }

    pub(super) fn hang_up(&mut self, node: NodeId, reason: String) {
        self.outputs.push_back(Output::Connection(ConnectionCommand::HangUp { node, reason }));
    }

    pub(super) fn handle_proof(
        &mut self,
        now: Instant,
        from: NodeId,
        certificate: &NodeCertificate,
    ) {
        let cluster = self.replica.cluster();
        if self.removals.contains(from) {
            return self.hang_up(from, SessionError::Removed.to_string());
        }
        let is_listed_in_token = self.config.token_voters.vouch_for(from, cluster.applied());
        match self.sessions.prove(self.config.mesh, cluster, is_listed_in_token, from, certificate)
        {
            Err(SessionError::Removed) => self.reject_removed(from),
            Err(error) => self.hang_up(from, error.to_string()),
            Ok(SessionTrust::Member) => self.admit(now, from),
            // The peer may apply for membership, or be in a newer roster than this node has. Until
            // then it keeps the tight limits of an unauthenticated peer, because anybody with an
            // old token gets this far.
            Ok(_) => {}
        }
    }

    fn admit(&mut self, now: Instant, node: NodeId) {
        if self.peer_levels.is_below(node, self.cluster().level()) {
            return self.reject_outdated(now, node);
        }
        self.outputs.push_back(Output::Admit(node));
        self.membership.handle(now, membership::Input::Admitted { node });
        self.send_to_voter(now, consensus::Input::PeerConnected(node));
        self.send_removals(node);
        self.send_takeover(node);
        self.send_changed_addresses(node);
        if !self.is_member() {
            self.request_admission_from(now, node);
        }
    }

    pub(super) fn apply_roster(&mut self, now: Instant) {
        let cluster = self.replica.cluster();
        if cluster.members().is_empty() {
            return;
        }
        let roster = Arc::clone(self.replica.roster());
        let nodes = roster.len();
        let trust_changes =
            self.sessions.apply_roster(self.config.node, cluster, &self.config.token_voters);
        self.membership.handle(now, membership::Input::Roster(roster));
        self.swarm.handle(now, swarm::Input::MeshSize { nodes });
        for (node, trust) in trust_changes {
            match trust {
                SessionTrust::Member => self.admit(now, node),
                _ => self.hang_up(node, "it is no member of the mesh".to_owned()),
            }
        }
        self.reject_outdated_members(now);
    }
}
