//! Removal of servers at once: each node applies the order on receipt, with or without a quorum. The leader records it in the log.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::node::event::Failure;
use crate::node::requests::OWN;
use crate::node::sessions::Denied;
use crate::node::{Node, Owner};
use crate::wire::Message;
use baton_base::codec;
use baton_base::disk::DiskKey;
use baton_base::id::NodeId;
use baton_base::level::Level;
use baton_base::time::Instant;
use baton_rollout::fleet::command::Command;
use baton_rollout::fleet::signed_command::SignedCommand;

/// Maximum number of orders that wait for the log. Further servers are removed by the log alone.
const REMOVALS_MAX: usize = 64;

/// Interval at which a leader puts the open orders into the log. A voter must be replaced first.
const RECORD_EVERY: Duration = Duration::from_secs(10);

/// Orders to remove servers that the log does not have yet.
#[derive(Debug, Default)]
pub(super) struct Removals {
    orders: Orders,
    record_at: Instant,
}

/// Orders as they are on disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Orders(BTreeMap<NodeId, SignedCommand>);

impl From<Orders> for Removals {
    fn from(orders: Orders) -> Self {
        Self { orders, record_at: Instant::default() }
    }
}

impl Removals {
    /// Returns whether `node` is to be removed.
    pub(super) fn contains(&self, node: NodeId) -> bool {
        self.orders.0.contains_key(&node)
    }
}

impl Node {
    /// Cuts off a server by the order of a person on this node. The mesh must keep its majority of voters, if it has one.
    pub(super) fn cut_off(&mut self, node: NodeId, order: Command) -> Result<(), Failure> {
        if node == self.config.node {
            return Ok(()); // the others cut off this server once the log has removed it
        }
        let has_leader = self.leader.is_some();
        if has_leader && !self.has_majority_without(None) {
            return Ok(()); // a large mesh, in which only the leader knows all voters
        }
        if (has_leader && !self.has_majority_without(Some(node))) || !self.can_spare(node) {
            return Err(Failure::Refused(format!(
                "without {0}, the mesh has no majority of its voters, and no rollout and no restart can go on. Add a server or a \
                 witness first. If {0} is lost, or somebody has broken into it: switch it off, and run baton recover",
                self.fleet().called(node)
            )));
        }
        let signed = self.sign(OWN, self.fleet().applied(), order);
        if self.may_cut_off(node) {
            self.apply_removal(node, signed);
        }
        Ok(())
    }

    /// Handles an order to remove a server that another node has passed on.
    pub(super) fn take_removal(&mut self, from: NodeId, signed: SignedCommand) {
        match self.removed_by(&signed) {
            Err(error) => self.hang_up(from, error),
            Ok(Some(node)) if !self.removals.contains(node) && self.may_cut_off(node) => {
                self.apply_removal(node, signed);
            }
            Ok(_) => {}
        }
    }

    /// Returns the member that an order removes, if its authors may give it.
    fn removed_by(&self, signed: &SignedCommand) -> Result<Option<NodeId>, String> {
        let (statement, operator) = signed.verify().map_err(|error| error.to_string())?;
        let Command::Remove { node, .. } = statement.command else { return Ok(None) };
        let (fleet, operator) = (self.fleet(), operator.as_ref());
        let command = &statement.command;
        let is_allowed = statement.mesh == self.config.mesh
            && fleet.check_level(Level::for_frame(&signed.bytes), command).is_ok()
            && !fleet.has_refused(signed)
            && fleet.check_author(self.wall_clock, statement.by, operator, command).is_ok()
            && !self.removals.contains(statement.by);
        let is_member = node != self.config.node && fleet.members().contains_key(&node);
        Ok(Some(node).filter(|_| is_allowed && is_member))
    }

    fn apply_removal(&mut self, node: NodeId, signed: SignedCommand) {
        if self.removals.orders.0.len() >= REMOVALS_MAX {
            return;
        }
        self.removals.orders.0.insert(node, signed.clone());
        self.keep_removals();
        if self.sessions.standing(node).is_some() {
            self.hang_up(node, Denied::Removed.to_string());
        }
        let others: Vec<_> = self.sessions.members().filter(|member| *member != node).collect();
        for member in others {
            self.send(member, &Message::Removal(signed.clone()));
        }
    }

    /// Passes the open orders on to a member that has connected.
    pub(super) fn tell_removals(&mut self, to: NodeId) {
        let orders: Vec<_> = self.removals.orders.0.values().cloned().collect();
        for order in orders {
            self.send(to, &Message::Removal(order));
        }
    }

    /// Forgets the orders that the log has applied or refused, and those of revoked keys. As the leader, puts the others into
    /// the log.
    pub(super) fn settle_removals(&mut self, now: Instant) {
        if self.removals.orders.0.is_empty() {
            return;
        }
        let orders = self.removals.orders.0.clone();
        let is_open =
            |node: &NodeId, signed| matches!(self.removed_by(signed), Ok(Some(it)) if it == *node);
        let settled: Vec<_> = orders
            .iter()
            .filter(|(node, signed)| !is_open(node, signed))
            .map(|(node, _)| *node)
            .collect();
        if !settled.is_empty() {
            self.removals.orders.0.retain(|node, _| !settled.contains(node));
            self.keep_removals();
        }
        if self.coordinator.is_some() && now >= self.removals.record_at {
            self.removals.record_at = now.after(RECORD_EVERY);
            for (_, signed) in orders.into_iter().filter(|(node, _)| !settled.contains(node)) {
                if let Ok(statement) = signed.statement() {
                    let _ = self.lead(now, statement.by, signed, &statement.command);
                }
            }
        }
    }

    fn keep_removals(&mut self) {
        let value = codec::encode(&self.removals.orders);
        self.persist(Owner::Nobody, vec![(DiskKey::Removals, Some(value.into()))]);
    }

    /// Returns whether this node may cut off `node` before the log has removed it. A voter is replaced first, by the leader. Only if
    /// the leader is to be removed, nobody waits for it.
    fn may_cut_off(&self, node: NodeId) -> bool {
        let is_left_to_leader = self.leader.is_some_and(|leader| leader != node);
        !(self.fleet().votes(node) && is_left_to_leader) && self.can_spare(node)
    }

    /// Returns whether a majority of the voters is left if `node` is cut off, too. One key must not be able to stop the mesh.
    fn can_spare(&self, node: NodeId) -> bool {
        let voters = &self.fleet().voters().voters;
        let is_left = |it: &&NodeId| **it != node && !self.removals.contains(**it);
        let votes = voters.values().any(|it| *it == node);
        !votes || voters.values().filter(is_left).count() > voters.len() / 2
    }

    /// Returns a server that was cut off by order of one of the `lost` servers, and is not lost itself.
    pub(super) fn cut_off_by(&self, lost: &BTreeSet<NodeId>) -> Option<(NodeId, NodeId)> {
        let orders = self.removals.orders.0.iter();
        let authors =
            orders.filter_map(|(node, signed)| Some((*node, signed.statement().ok()?.by)));
        authors.into_iter().find(|(node, author)| lost.contains(author) && !lost.contains(node))
    }

    /// Returns whether this node is connected to a majority of the voters, itself included, if `lost` is gone.
    fn has_majority_without(&self, lost: Option<NodeId>) -> bool {
        let voters = &self.fleet().voters().voters;
        let is_here = |node: &&NodeId| {
            Some(**node) != lost && (**node == self.config.node || self.sessions.is_member(**node))
        };
        voters.values().filter(is_here).count() > voters.len() / 2
    }
}
