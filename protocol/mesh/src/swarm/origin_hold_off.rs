//! Delays requests to an origin (the node where an object was published) until the other neighbors
//! have reported which blocks they have.
//!
//! All nodes share the uplink of an origin, and the origin is often the first to respond to a new
//! node. Without this hold-off, the new node would request its blocks from the origin.

use core::time::Duration;
use std::collections::BTreeMap;

use baton_base::id::NodeId;
use baton_base::time::Instant;

/// Maximum hold-off while neighbors have not responded yet. Some do not know the object and never
/// respond. The time covers scheduling delays and batched announcements.
const HOLD_OFF_MAX: Duration = Duration::from_millis(500);

/// Origins of one object that are held off. At most one for each neighbor.
#[derive(Debug, Default)]
pub(super) struct OriginHoldOff {
    ends_at: BTreeMap<NodeId, Instant>,
}

impl OriginHoldOff {
    /// Starts the hold-off of an origin that has revealed its blocks for the first time.
    pub fn start(&mut self, now: Instant, origin: NodeId) {
        self.ends_at.insert(origin, now.after(HOLD_OFF_MAX));
    }

    pub fn contains(&self, node: NodeId) -> bool {
        self.ends_at.contains_key(&node)
    }

    pub fn remove(&mut self, node: NodeId) {
        self.ends_at.remove(&node);
    }

    /// Ends the expired hold-offs, or all of them if every neighbor has responded. Returns the
    /// released origins.
    pub fn expire(&mut self, now: Instant, all_responded: bool) -> Vec<NodeId> {
        let expired = self.ends_at.iter().filter(|(_, until)| all_responded || **until <= now);
        let expired: Vec<NodeId> = expired.map(|(&node, _)| node).collect();
        expired.iter().for_each(|node| self.remove(*node));
        expired
    }

    /// Returns the time at which the next hold-off is over.
    pub fn next_end(&self) -> Option<Instant> {
        self.ends_at.values().min().copied()
    }
}
