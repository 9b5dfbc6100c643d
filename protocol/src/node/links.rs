//! Messages that cross a missing link by way of a third member. The coordinator decides when they
//! are needed.

use std::collections::BTreeSet;

use crate::node::Node;
use crate::wire::Message;
use baton_base::codec;
use baton_base::id::{MeshId, NodeId, ReleaseId, Round};
use baton_base::machine::Machine as _;
use baton_base::time::Instant;
use baton_mesh::membership::FULL_MESH_MAX;
use baton_mesh::trust::key::{self, SecretKey, Signature, SignaturePurpose};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LinkMessage {
    /// From the leader by way of a relay: asks this member for its links.
    Query(NodeId, Round),
    /// Response to `Query`, on the same way back.
    Statement(LinkStatement),
    /// From the leader: fetch this release, because a server has no other path to it.
    Carry(ReleaseId),
}

/// Members that `member` does not hear. The signature keeps a relay from inventing a link to a dead
/// member, which could win it a vote. The round keeps it from repeating an old statement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkStatement {
    member: NodeId,
    round: Round,
    unreached_members: BTreeSet<NodeId>,
    signature: Signature,
}

impl LinkStatement {
    pub(crate) fn sign(
        key: &SecretKey,
        mesh: MeshId,
        round: Round,
        unreached_members: BTreeSet<NodeId>,
    ) -> Self {
        let bytes = codec::encode(&(mesh, round, &unreached_members));
        let signature = key.sign(SignaturePurpose::Links, &bytes);
        Self { member: NodeId(key.public()), round, unreached_members, signature }
    }

    fn is_authentic(&self, mesh: MeshId) -> bool {
        let bytes = codec::encode(&(mesh, self.round, &self.unreached_members));
        key::verify(&self.member.0, SignaturePurpose::Links, &bytes, &self.signature).is_ok()
    }
}

impl Node {
    pub(super) fn send_link_message(&mut self, now: Instant, to: NodeId, message: LinkMessage) {
        if to == self.config.node {
            self.handle_link_message(now, to, message);
        } else if self.sessions.is_member(to) {
            self.send(to, &Message::Links(message));
        }
    }

    pub(super) fn handle_link_message(&mut self, now: Instant, from: NodeId, message: LinkMessage) {
        let is_from_leader = self.leader == Some(from);
        match message {
            LinkMessage::Query(member, round) if member == self.config.node => {
                let list = self.membership.unreached_members();
                let statement =
                    LinkStatement::sign(&self.config.key, self.config.mesh, round, list);
                self.send(from, &Message::Links(LinkMessage::Statement(statement)));
            }
            LinkMessage::Query(member, _) if is_from_leader => {
                self.send_link_message(now, member, message);
            }
            LinkMessage::Statement(statement) => self.handle_link_statement(now, from, statement),
            LinkMessage::Carry(release) if is_from_leader => self.fetch_release(now, release),
            LinkMessage::Query(..) | LinkMessage::Carry(_) => {}
        }
    }

    fn handle_link_statement(&mut self, now: Instant, from: NodeId, statement: LinkStatement) {
        if statement.unreached_members.len() > FULL_MESH_MAX {
            return;
        }
        let cluster = self.replica.cluster();
        match (&mut self.coordinator, self.leader) {
            (Some(coordinator), _) => {
                let is_member = cluster.members().contains_key(&statement.member);
                if is_member && statement.is_authentic(self.config.mesh) {
                    let LinkStatement { member, round, unreached_members, .. } = statement;
                    let input = baton_leader::Input::RelayedLinks(member, round, unreached_members);
                    coordinator.handle(now, cluster, input);
                }
            }
            (None, Some(leader)) if from == statement.member && self.sessions.is_member(leader) => {
                self.send(leader, &Message::Links(LinkMessage::Statement(statement)));
            }
            (None, _) => {}
        }
    }

    /// Fetches a registered release that no group of this node needs, and keeps it for a while.
    pub(super) fn fetch_release(&mut self, now: Instant, release: ReleaseId) {
        if let Some(registered) = self.replica.cluster().releases().get(&release) {
            self.agent.handle(now, baton_agent::Input::Requested(registered.signed.clone()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relay_cannot_change_a_statement() {
        let [key, other] = [1, 2].map(|seed| SecretKey::from_seed([seed; 32]));
        let (mesh, relay) = (MeshId(other.public()), NodeId(other.public()));
        let statement = LinkStatement::sign(&key, mesh, Round::default(), [relay].into());
        assert!(statement.is_authentic(mesh));
        let with_link = LinkStatement { unreached_members: [].into(), ..statement.clone() };
        let repeated = LinkStatement { round: statement.round.next(), ..statement };
        assert!(!with_link.is_authentic(mesh) && !repeated.is_authentic(mesh));
    }
}
