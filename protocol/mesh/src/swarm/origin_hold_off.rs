//! Origins that are not asked yet. All nodes share the uplink of an origin, and its answer to a new node is
//! often the first. It is asked for chunks only once the other neighbors have said what they have.

use core::time::Duration;
use std::collections::BTreeMap;

use baton_base::id::NodeId;
use baton_base::time::Instant;

/// Maximum hold-off of an origin while neighbors have yet to answer; some do not know the object and never
/// will. As long as scheduling and batched announcements take.
const HOLD_OFF_MAX: Duration = Duration::from_millis(500);

/// Origins of one object that are held off. At most one for each neighbor.
#[derive(Debug, Default)]
pub(super) struct OriginHoldOff {
    until: BTreeMap<NodeId, Instant>,
}

impl OriginHoldOff {
    /// Starts the hold-off of an origin that has shown its chunks for the first time.
    pub fn start(&mut self, now: Instant, origin: NodeId) {
        self.until.insert(origin, now.after(HOLD_OFF_MAX));
    }

    /// Returns whether `node` is held off.
    pub fn contains(&self, node: NodeId) -> bool {
        self.until.contains_key(&node)
    }

    pub fn remove(&mut self, node: NodeId) {
        self.until.remove(&node);
    }

    /// Ends the hold-offs that are over, or all if every neighbor has answered. Returns the nodes concerned.
    pub fn expire(&mut self, now: Instant, all_responded: bool) -> Vec<NodeId> {
        let expired = self.until.iter().filter(|(_, until)| all_responded || **until <= now);
        let expired: Vec<NodeId> = expired.map(|(&node, _)| node).collect();
        expired.iter().for_each(|node| self.remove(*node));
        expired
    }

    /// Returns the time at which the next hold-off is over.
    pub fn next_end(&self) -> Option<Instant> {
        self.until.values().min().copied()
    }
}
