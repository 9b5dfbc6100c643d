//! Address book: addresses at which members were reached. With it, a restarted node finds the mesh
//! again when every bootstrap address is gone. It is filled from the roster, the member list in the
//! log.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use crate::membership::{NodeAddress, Roster};
use baton_base::codec;
use baton_base::collect::CollectTree as _;
use baton_base::id::NodeId;
use baton_base::time::Instant;

/// Maximum number of members in the book. Enough are left even if nine in ten have moved since.
const ENTRIES_MAX: usize = 256;

/// Maximum number of addresses of one member.
pub(super) const ADDRESSES_PER_NODE: usize = 4;

/// Minimum interval between two writes. The roster on disk has most of the addresses as well.
const WRITE_INTERVAL: Duration = Duration::from_secs(10);

/// Addresses at which members were reached. The address that worked last comes first.
#[derive(Debug, Default)]
pub(super) struct AddressBook {
    addresses_by_node: BTreeMap<NodeId, Vec<NodeAddress>>,
    last_written_bytes: Vec<u8>,
    changed: bool,
    next_write_at: Instant,
}

impl AddressBook {
    /// Restores the book from disk. An unreadable book counts as empty, because the node still has
    /// its bootstrap addresses.
    pub(super) fn restore(&mut self, bytes: &[u8]) {
        let stored: BTreeMap<NodeId, Vec<NodeAddress>> = codec::decode(bytes).unwrap_or_default();
        self.addresses_by_node = stored.into_iter().take(ENTRIES_MAX).collect_map();
        for addresses in self.addresses_by_node.values_mut() {
            addresses.truncate(ADDRESSES_PER_NODE);
        }
        self.last_written_bytes = bytes.to_vec();
    }

    /// Rebuilds the book from the roster: neighbors and voters first, then as many other members as
    /// fit. Nodes that have left the mesh are dropped.
    pub(super) fn update_from_roster(
        &mut self,
        me: NodeId,
        roster: &Roster,
        neighbors: &BTreeSet<NodeId>,
    ) {
        let preferred_nodes = roster.voters().chain(neighbors.iter().copied()).collect_set();
        let others = roster.nodes().filter(|node| !preferred_nodes.contains(node));
        let ranked = preferred_nodes.iter().copied().chain(others).filter(|node| *node != me);
        let old_book = core::mem::take(&mut self.addresses_by_node);
        for entry in ranked.filter_map(|node| roster.get(node)).take(ENTRIES_MAX) {
            let old_addresses = old_book.get(&entry.node).map(Vec::as_slice).unwrap_or_default();
            self.addresses_by_node.insert(entry.node, merge(&entry.addresses, old_addresses));
        }
        self.changed = true;
    }

    /// Records that `node` was reached at `address`.
    pub(super) fn record_success(&mut self, node: NodeId, address: &NodeAddress) {
        let Some(addresses) = self.addresses_by_node.get_mut(&node) else { return };
        if addresses.first() == Some(address) {
            return;
        }
        addresses.retain(|known| known != address);
        addresses.insert(0, address.clone());
        addresses.truncate(ADDRESSES_PER_NODE);
        self.changed = true;
    }

    pub(super) fn addresses(&self, node: NodeId) -> &[NodeAddress] {
        self.addresses_by_node.get(&node).map(Vec::as_slice).unwrap_or_default()
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.addresses_by_node.keys().copied()
    }

    /// Returns the encoded book if a write is due.
    pub(super) fn take_pending_write(&mut self, now: Instant) -> Option<Vec<u8>> {
        if !self.changed || now < self.next_write_at || self.addresses_by_node.is_empty() {
            return None;
        }
        self.changed = false;
        let bytes = codec::encode(&self.addresses_by_node);
        if bytes == self.last_written_bytes {
            return None;
        }
        self.next_write_at = now.after(WRITE_INTERVAL);
        self.last_written_bytes.clone_from(&bytes);
        Some(bytes)
    }
}

/// Merges the roster's addresses with the old ones, up to [`ADDRESSES_PER_NODE`]. The order is: old
/// addresses that are still in the roster, then new addresses, then old addresses that are not in
/// the roster.
pub(super) fn merge(
    roster_addresses: &[NodeAddress],
    old_addresses: &[NodeAddress],
) -> Vec<NodeAddress> {
    let still_in_roster = old_addresses.iter().filter(|address| roster_addresses.contains(address));
    let mut merged: Vec<NodeAddress> = Vec::new();
    for address in still_in_roster.chain(roster_addresses).chain(old_addresses) {
        if merged.len() < ADDRESSES_PER_NODE && !merged.contains(address) {
            merged.push(address.clone());
        }
    }
    merged
}
