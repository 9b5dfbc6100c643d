//! Handles address changes, and detects a *twin*: a copy of this node that runs on another machine.
//!
//! The log records a new address only with a quorum, but the voters may need the new addresses to
//! find each other. So nodes also send their addresses directly. A wrong address does no harm,
//! because each connection starts with a proof of the key.

use core::time::Duration;
use std::collections::BTreeMap;

use crate::node::event::{NodeDiagnostic, Output};
use crate::node::{BatchOwner, Node};
use crate::wire::Message;
use baton_base::codec;
use baton_base::disk::DiskKey;
use baton_base::id::NodeId;
use baton_base::machine::Machine as _;
use baton_base::time::Instant;
use baton_mesh::membership::{self, NodeAddress};
use baton_rollout::member::state::{ADDRESSES_MAX, Member};

/// Interval between two searches for the daemon with the later incarnation (the counter of a node's
/// starts).
const TWIN_SEARCH_INTERVAL: Duration = Duration::from_secs(5);

/// Number of searches in a row that must find no twin. A single search may coincide with a restart
/// of the twin.
const EMPTY_SEARCHES_MIN: u32 = 2;

/// Addresses that the roster does not have yet, and the state of the search for a twin.
#[derive(Debug, Default)]
pub(super) struct AddressState {
    /// Addresses that members have announced for themselves.
    announced: BTreeMap<NodeId, Vec<NodeAddress>>,
    next_search_at: Option<Instant>,
    empty_searches: u32,
}

impl Node {
    /// Handles new addresses of this machine.
    pub(super) fn set_addresses(&mut self, now: Instant, addresses: Vec<NodeAddress>) {
        self.config.addresses.clone_from(&addresses);
        self.handle_addresses(now, self.config.node, (self.config.node, addresses));
    }

    /// Frees the addresses that this node had before its start, which another member may have now.
    pub(super) fn update_local_addresses(&mut self, now: Instant) {
        let (node, addresses) = (self.config.node, self.config.addresses.clone());
        self.membership.handle(now, membership::Input::Moved { node, addresses });
    }

    /// Sends a member that has just connected the addresses for which the roster is out of date.
    pub(super) fn send_changed_addresses(&mut self, to: NodeId) {
        let members = self.replica.cluster().members();
        self.address_state.announced.insert(self.config.node, self.config.addresses.clone());
        self.address_state.announced.retain(|node, announced| {
            members.get(node).is_some_and(|it| it.addresses != *announced)
        });
        for (node, addresses) in self.address_state.announced.clone() {
            self.send_addresses(to, node, addresses);
        }
    }

    /// Handles the addresses of a member. Addresses that a member announces for itself are
    /// forwarded once.
    pub(super) fn handle_addresses(
        &mut self,
        now: Instant,
        from: NodeId,
        (node, addresses): (NodeId, Vec<NodeAddress>),
    ) {
        if addresses.len() > ADDRESSES_MAX || !self.cluster().members().contains_key(&node) {
            return;
        }
        self.membership
            .handle(now, membership::Input::Moved { node, addresses: addresses.clone() });
        // Forward only what the member has announced itself, and only if it is new.
        if from == node
            && self.address_state.announced.insert(node, addresses.clone()).as_ref()
                != Some(&addresses)
        {
            for member in Vec::from_iter(self.sessions.members()) {
                self.send_addresses(member, node, addresses.clone());
            }
        }
    }

    fn send_addresses(&mut self, to: NodeId, node: NodeId, addresses: Vec<NodeAddress>) {
        if to != node {
            self.send(to, &Message::Addresses(node, addresses));
        }
    }

    /// Searches for the daemon whose later incarnation the log has. Either this disk was restored
    /// from a backup, or a copy of it runs elsewhere.
    pub(super) fn search_twin(&mut self, now: Instant, member: &Member) {
        if self.address_state.next_search_at.is_none() {
            self.outputs.push_back(Output::Diagnostic(NodeDiagnostic::Superseded {
                by: member.incarnation,
            }));
        }
        if self.address_state.next_search_at.is_none_or(|at| now >= at) {
            self.address_state.next_search_at = Some(now.after(TWIN_SEARCH_INTERVAL));
            let twin_addresses =
                member.addresses.iter().filter(|it| !self.config.addresses.contains(it));
            self.outputs.push_back(Output::SearchTwin(twin_addresses.cloned().collect()));
        }
    }

    /// Replaces the twin if it is gone: the daemon restarts with an incarnation above the twin's.
    pub(super) fn handle_twin_search_result(&mut self, is_found: bool) {
        self.address_state.empty_searches =
            if is_found { 0 } else { self.address_state.empty_searches.saturating_add(1) };
        let logged_incarnation =
            self.cluster().members().get(&self.config.node).map(|it| it.incarnation);
        if let Some(logged_incarnation) = logged_incarnation.filter(|it| *it > self.incarnation)
            && self.address_state.empty_searches == EMPTY_SEARCHES_MIN
        {
            let write = (DiskKey::Incarnation, Some(codec::encode(&logged_incarnation).into()));
            self.persist(BatchOwner::Restart, vec![write]);
        }
    }
}
