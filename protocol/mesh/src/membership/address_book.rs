//! Address book: addresses at which members were reached. With it, a restarted node finds the mesh
//! again when every bootstrap address is gone.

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
    known: BTreeMap<NodeId, Vec<NodeAddress>>,
    written: Vec<u8>,
    changed: bool,
    write_at: Instant,
}

impl AddressBook {
    /// Restores the book from disk. An unreadable book counts as empty, because the node still has
    /// its bootstrap addresses.
    pub(super) fn restore(&mut self, bytes: &[u8]) {
        let stored: BTreeMap<NodeId, Vec<NodeAddress>> = codec::decode(bytes).unwrap_or_default();
        self.known = stored.into_iter().take(ENTRIES_MAX).collect_map();
        for addresses in self.known.values_mut() {
            addresses.truncate(ADDRESSES_PER_NODE);
        }
        self.written = bytes.to_vec();
    }

    /// Rebuilds the book from the roster: neighbors and voters first, then as many other members as
    /// fit. Nodes that have left the mesh are dropped.
    pub(super) fn update_from_roster(
        &mut self,
        me: NodeId,
        roster: &Roster,
        near: &BTreeSet<NodeId>,
    ) {
        let first = roster.voters().chain(near.iter().copied()).collect_set();
        let others = roster.nodes().filter(|node| !first.contains(node));
        let ranked = first.iter().copied().chain(others).filter(|node| *node != me);
        let old = core::mem::take(&mut self.known);
        for entry in ranked.filter_map(|node| roster.get(node)).take(ENTRIES_MAX) {
            let before = old.get(&entry.node).map(Vec::as_slice).unwrap_or_default();
            self.known.insert(entry.node, merge(&entry.addresses, before));
        }
        self.changed = true;
    }

    /// Records that `node` was reached at `address`.
    pub(super) fn record_success(&mut self, node: NodeId, address: &NodeAddress) {
        let Some(addresses) = self.known.get_mut(&node) else { return };
        if addresses.first() == Some(address) {
            return;
        }
        addresses.retain(|known| known != address);
        addresses.insert(0, address.clone());
        addresses.truncate(ADDRESSES_PER_NODE);
        self.changed = true;
    }

    pub(super) fn addresses(&self, node: NodeId) -> &[NodeAddress] {
        self.known.get(&node).map(Vec::as_slice).unwrap_or_default()
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.known.keys().copied()
    }

    /// Returns the encoded book if a write is due.
    pub(super) fn take_pending_write(&mut self, now: Instant) -> Option<Vec<u8>> {
        if !self.changed || now < self.write_at || self.known.is_empty() {
            return None;
        }
        self.changed = false;
        let bytes = codec::encode(&self.known);
        if bytes == self.written {
            return None;
        }
        self.write_at = now.after(WRITE_INTERVAL);
        self.written.clone_from(&bytes);
        Some(bytes)
    }
}

/// Merges the roster's addresses with the old ones, up to [`ADDRESSES_PER_NODE`]. The order is: old
/// addresses that are still in the roster, then new addresses, then old addresses that are not in
/// the roster.
pub(super) fn merge(fresh: &[NodeAddress], old: &[NodeAddress]) -> Vec<NodeAddress> {
    let still = old.iter().filter(|address| fresh.contains(address));
    let mut merged: Vec<NodeAddress> = Vec::new();
    for address in still.chain(fresh).chain(old) {
        if merged.len() < ADDRESSES_PER_NODE && !merged.contains(address) {
            merged.push(address.clone());
        }
    }
    merged
}
