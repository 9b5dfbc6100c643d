//! Cuts off a removed server at once. Each node applies the signed removal command on receipt, with
//! or without a quorum, and the leader records it in the log later. A voter then reports the
//! removal to the server, which fails its health checks from then on.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::node::event::OperationError;
use crate::node::requests::INTERNAL_REQUEST;
use crate::node::sessions::SessionError;
use crate::node::{BatchOwner, Node};
use crate::wire::Message;
use baton_base::codec;
use baton_base::disk::DiskKey;
use baton_base::id::NodeId;
use baton_base::level::Level;
use baton_base::time::Instant;
use baton_rollout::log::command::ClusterCommand;
use baton_rollout::log::signed_command::SignedCommand;

/// Maximum number of removals that wait for the log. Any further server is removed through the log
/// alone.
const REMOVALS_MAX: usize = 64;

/// Interval at which the leader proposes the pending removals. It may take several tries, because a
/// voter must be replaced first.
const PROPOSAL_INTERVAL: Duration = Duration::from_secs(10);

/// Removals that the log does not have yet.
#[derive(Debug, Default)]
pub(super) struct Removals {
    commands: RemovalCommands,
    next_proposal_at: Instant,
    /// Whether a voter has reported that the log has removed this node.
    is_removed: bool,
}

/// The pending removal commands, as they are stored on disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RemovalCommands(BTreeMap<NodeId, SignedCommand>);

impl Removals {
    pub(super) fn new(commands: RemovalCommands, is_removed: bool) -> Self {
        Self { commands, next_proposal_at: Instant::default(), is_removed }
    }

    /// Returns whether `node` is to be removed.
    pub(super) fn contains(&self, node: NodeId) -> bool {
        self.commands.0.contains_key(&node)
    }
}

impl Node {
    /// Returns whether this node has cut off a member whose removal the log does not have yet.
    pub fn has_cut_off(&self, node: NodeId) -> bool {
        self.removals.contains(node)
    }

    /// Returns whether the log has removed this node. No deployment reaches its services any more,
    /// so they must get no users.
    pub fn is_removed(&self) -> bool {
        self.removals.is_removed || self.cluster().removed().contains_key(&self.config.node)
    }

    /// Turns away a server that the log has removed.
    pub(super) fn reject_removed(&mut self, node: NodeId) {
        self.send_takeover(node); // a lost voter that is back must stop voting
        // A hang-up would discard the report. The peer hangs up, and is not heard until then.
        match self.cluster().level() >= Level::EIGHTH {
            true => self.send(node, &Message::Removed(())),
            false => self.hang_up(node, SessionError::Removed.to_string()),
        }
    }

    /// Handles the report that the log has removed this node. Only voters are believed about the
    /// log.
    pub(super) fn handle_removed(&mut self, from: NodeId) {
        let is_voter = self.cluster().is_voter(from)
            || self.config.token_voters.vouch_for(from, self.cluster().applied());
        if is_voter && !core::mem::replace(&mut self.removals.is_removed, true) {
            let value = codec::encode(&self.config.node);
            self.persist(BatchOwner::Nobody, vec![(DiskKey::Removed, Some(value.into()))]);
        }
        self.hang_up(from, "it reports that this server was removed from the mesh".to_owned());
    }

    /// Cuts off a server at the request of an admin on this node. The mesh must keep its majority
    /// of voters, if it has one.
    pub(super) fn cut_off(
        &mut self,
        node: NodeId,
        removal: ClusterCommand,
    ) -> Result<(), OperationError> {
        if node == self.config.node {
            return Ok(()); // the others cut off this server once the log has removed it
        }
        let has_leader = self.leader.is_some();
        if has_leader && !self.has_majority_without(None) {
            return Ok(()); // a large mesh, in which only the leader knows all voters
        }
        if (has_leader && !self.has_majority_without(Some(node))) || !self.can_spare(node) {
            return Err(OperationError::refused(format!(
                "without {0}, the mesh has no majority of its voters, and no rollout and no \
                 restart can go on. Add a server or a witness first. If {0} is lost, or somebody \
                 has broken into it: switch it off, and run baton recover",
                self.cluster().node_name(node)
            )));
        }
        let signed_command = self.sign(INTERNAL_REQUEST, self.cluster().applied(), removal);
        if self.may_cut_off(node) {
            self.apply_removal(node, signed_command);
        }
        Ok(())
    }

    /// Handles a removal command that another node has forwarded.
    pub(super) fn handle_removal(&mut self, from: NodeId, signed_command: SignedCommand) {
        match self.verify_removal(&signed_command) {
            Err(error) => self.hang_up(from, error),
            Ok(Some(node)) if !self.removals.contains(node) && self.may_cut_off(node) => {
                self.apply_removal(node, signed_command);
            }
            Ok(_) => {}
        }
    }

    /// Returns the member that a command removes, if its authors have the right to.
    fn verify_removal(&self, signed_command: &SignedCommand) -> Result<Option<NodeId>, String> {
        let (envelope, operator) = signed_command.verify().map_err(|error| error.to_string())?;
        let ClusterCommand::Remove { node, .. } = envelope.command else { return Ok(None) };
        let (cluster, operator) = (self.cluster(), operator.as_ref());
        let command = &envelope.command;
        let is_allowed = envelope.mesh == self.config.mesh
            && cluster.check_level(Level::for_frame(&signed_command.bytes), command).is_ok()
            && !cluster.was_rejected(signed_command)
            && cluster.check_author(self.wall_clock, envelope.by, operator, command).is_ok()
            && !self.removals.contains(envelope.by);
        let is_member = node != self.config.node && cluster.members().contains_key(&node);
        Ok((is_allowed && is_member).then_some(node))
    }

    fn apply_removal(&mut self, node: NodeId, signed_command: SignedCommand) {
        if self.removals.commands.0.len() >= REMOVALS_MAX {
            return;
        }
        self.removals.commands.0.insert(node, signed_command.clone());
        self.persist_removals();
        if self.sessions.trust(node).is_some() {
            self.hang_up(node, SessionError::Removed.to_string());
        }
        let other_members: Vec<_> =
            self.sessions.members().filter(|member| *member != node).collect();
        for member in other_members {
            self.send(member, &Message::Removal(signed_command.clone()));
        }
    }

    /// Sends the pending removals to a member that has just connected.
    pub(super) fn send_removals(&mut self, to: NodeId) {
        let commands: Vec<_> = self.removals.commands.0.values().cloned().collect();
        for removal in commands {
            self.send(to, &Message::Removal(removal));
        }
    }

    /// Forgets the removals that the log has applied or rejected, and those signed by revoked keys.
    /// As the leader, proposes the rest.
    pub(super) fn settle_removals(&mut self, now: Instant) {
        if self.removals.commands.0.is_empty() {
            return;
        }
        let commands = self.removals.commands.0.clone();
        let is_pending = |node: &NodeId, signed_command| matches!(self.verify_removal(signed_command), Ok(Some(it)) if it == *node);
        let settled_nodes: Vec<_> = commands
            .iter()
            .filter(|(node, signed_command)| !is_pending(node, signed_command))
            .map(|(node, _)| *node)
            .collect();
        if !settled_nodes.is_empty() {
            self.removals.commands.0.retain(|node, _| !settled_nodes.contains(node));
            self.persist_removals();
        }
        if self.coordinator.is_some() && now >= self.removals.next_proposal_at {
            self.removals.next_proposal_at = now.after(PROPOSAL_INTERVAL);
            for (_, signed_command) in
                commands.into_iter().filter(|(node, _)| !settled_nodes.contains(node))
            {
                if let Ok(envelope) = signed_command.envelope() {
                    let _ =
                        self.propose_as_leader(now, envelope.by, signed_command, &envelope.command);
                }
            }
        }
    }

    fn persist_removals(&mut self) {
        let value = codec::encode(&self.removals.commands);
        self.persist(BatchOwner::Nobody, vec![(DiskKey::Removals, Some(value.into()))]);
    }

    /// Returns whether this node may cut off `node` before the log has removed it. A voter must
    /// first be replaced by the leader, unless it is the leader itself.
    fn may_cut_off(&self, node: NodeId) -> bool {
        let has_other_leader = self.leader.is_some_and(|leader| leader != node);
        !(self.cluster().is_voter(node) && has_other_leader) && self.can_spare(node)
    }

    /// Returns whether a majority of the voters is left if `node` is cut off, too. One key must not
    /// be able to stop the mesh.
    fn can_spare(&self, node: NodeId) -> bool {
        let voters = &self.cluster().voters().voters;
        let remains = |voter: &&NodeId| **voter != node && !self.removals.contains(**voter);
        let is_voter = voters.values().any(|it| *it == node);
        !is_voter || voters.values().filter(remains).count() > voters.len() / 2
    }

    /// Returns a server that is not lost but was cut off by a command of one of `lost_servers`,
    /// and the author of that command.
    pub(super) fn find_cut_off_by_lost_server(
        &self,
        lost_servers: &BTreeSet<NodeId>,
    ) -> Option<(NodeId, NodeId)> {
        let commands = self.removals.commands.0.iter();
        let authors = commands
            .filter_map(|(node, signed_command)| Some((*node, signed_command.envelope().ok()?.by)));
        authors
            .into_iter()
            .find(|(node, author)| lost_servers.contains(author) && !lost_servers.contains(node))
    }

    /// Returns whether this node is connected to a majority of the voters, itself included, if
    /// `excluded_node` is gone.
    fn has_majority_without(&self, excluded_node: Option<NodeId>) -> bool {
        let voters = &self.cluster().voters().voters;
        let is_reachable = |node: &&NodeId| {
            Some(**node) != excluded_node
                && (**node == self.config.node || self.sessions.is_member(**node))
        };
        voters.values().filter(is_reachable).count() > voters.len() / 2
    }
}
