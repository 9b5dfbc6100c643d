//! Addresses that change, and copies of this node on other machines.
//!
//! The log records a new address only with a quorum, and the voters may need the new addresses to find each other. So nodes
//! also tell them directly. A wrong one does no harm, because each connection begins with a proof of the key.

use core::time::Duration;
use std::collections::BTreeMap;

use crate::node::event::{Note, Output};
use crate::node::{Node, Owner};
use crate::wire::Message;
use baton_base::codec;
use baton_base::disk::DiskKey;
use baton_base::id::NodeId;
use baton_base::level::Level;
use baton_base::machine::Machine as _;
use baton_base::time::Instant;
use baton_mesh::membership::{self, NodeAddress};
use baton_rollout::fleet::roster::{ADDRESSES_MAX, Member};

/// Pause between two searches for the daemon with the later incarnation.
const SEEK_EVERY: Duration = Duration::from_secs(5);

/// Searches in a row that must find nothing. One may fall into a restart of the other daemon.
const MISSES_MIN: u32 = 2;

/// Knowledge of this node beyond the roster.
#[derive(Debug, Default)]
pub(super) struct Whereabouts {
    /// Addresses that members have told this node themselves.
    told: BTreeMap<NodeId, Vec<NodeAddress>>,
    seek_at: Option<Instant>,
    misses: u32,
}

impl Node {
    /// Handles new addresses of this machine.
    pub(super) fn move_to(&mut self, now: Instant, addresses: Vec<NodeAddress>) {
        self.config.addresses.clone_from(&addresses);
        self.take_addresses(now, self.config.node, (self.config.node, addresses));
    }

    /// Frees the addresses that this node had before its start, which another member may have now.
    pub(super) fn note_own_addresses(&mut self, now: Instant) {
        let (node, addresses) = (self.config.node, self.config.addresses.clone());
        self.membership.handle(now, membership::Input::Moved { node, addresses });
    }

    /// Tells a member that has connected where the roster is out of date.
    pub(super) fn tell_addresses(&mut self, to: NodeId) {
        let members = self.replica.fleet().members();
        self.whereabouts.told.insert(self.config.node, self.config.addresses.clone());
        self.whereabouts
            .told
            .retain(|node, told| members.get(node).is_some_and(|it| it.addresses != *told));
        for (node, addresses) in self.whereabouts.told.clone() {
            self.send_addresses(to, node, addresses);
        }
    }

    /// Handles the addresses of a member. What it says of itself is passed on, once.
    pub(super) fn take_addresses(
        &mut self,
        now: Instant,
        from: NodeId,
        (node, addresses): (NodeId, Vec<NodeAddress>),
    ) {
        if addresses.len() > ADDRESSES_MAX || !self.fleet().members().contains_key(&node) {
            return;
        }
        self.membership
            .handle(now, membership::Input::Moved { node, addresses: addresses.clone() });
        if from == node
            && self.whereabouts.told.insert(node, addresses.clone()).as_ref() != Some(&addresses)
        {
            for member in Vec::from_iter(self.sessions.members()) {
                self.send_addresses(member, node, addresses.clone());
            }
        }
    }

    fn send_addresses(&mut self, to: NodeId, node: NodeId, addresses: Vec<NodeAddress>) {
        if to != node && self.fleet().level() >= Level::FOURTH {
            self.send(to, &Message::Addresses(node, addresses));
        }
    }

    /// Looks for the daemon whose incarnation the log has instead of this one. Either this disk was restored from a backup, or
    /// a copy of it runs elsewhere.
    pub(super) fn seek_twin(&mut self, now: Instant, member: &Member) {
        if self.whereabouts.seek_at.is_none() {
            self.outputs.push_back(Output::Note(Note::Outlived { by: member.incarnation }));
        }
        if self.whereabouts.seek_at.is_none_or(|at| now >= at) {
            self.whereabouts.seek_at = Some(now.after(SEEK_EVERY));
            let others = member.addresses.iter().filter(|it| !self.config.addresses.contains(it));
            self.outputs.push_back(Output::SeekTwin(others.cloned().collect()));
        }
    }

    /// Takes the place of the other daemon if that is gone: the next start gets an incarnation above its one.
    pub(super) fn take_twin(&mut self, is_found: bool) {
        self.whereabouts.misses =
            if is_found { 0 } else { self.whereabouts.misses.saturating_add(1) };
        let later = self.fleet().members().get(&self.config.node).map(|it| it.incarnation);
        if let Some(later) = later.filter(|it| *it > self.incarnation)
            && self.whereabouts.misses == MISSES_MIN
        {
            let write = (DiskKey::Incarnation, Some(codec::encode(&later).into()));
            self.persist(Owner::Restart, vec![write]);
        }
    }
}
