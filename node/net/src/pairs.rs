//! Decides which pair of connections (control and bulk) two nodes keep.
//!
//! If two nodes dial each other at the same time, there are four connections. Both ends keep the
//! two that the node with the lower id has dialed. A node that dials later must have lost its
//! connections, so the new pair replaces the old one.
//!
//! The later dial may also come from another process with the same key, as on a cloned disk. The
//! two processes then keep replacing each other, and the leader hears from both.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use baton_base::id::NodeId;
use baton_base::level::Level;
use libp2p::swarm::{ConnectionId, Stream};

use super::DEFAULT_OPEN_TIMEOUT;
use super::behaviour::ConnectionPurpose;

/// For this long after a pair is complete, an incoming dial may have started earlier, and counts as
/// simultaneous.
const SETTLE_DURATION: Duration = DEFAULT_OPEN_TIMEOUT;

/// Pair of connections to one node, complete or not.
pub(super) struct ConnectionPair {
    /// Whether this node has dialed it.
    pub(super) is_outbound: bool,
    pub(super) address: Option<String>,
    /// Highest level (protocol version) that both nodes understand.
    pub(super) level: Level,
    /// Number that distinguishes pairs to the same node.
    pub(super) generation: u64,
    pub(super) connections: BTreeMap<ConnectionPurpose, ConnectionId>,
    /// Streams that wait for the pair's other stream to open.
    pub(super) waiting_streams: BTreeMap<ConnectionPurpose, Stream>,
    /// Time since which both streams are open and in use.
    pub(super) complete_since: Option<Instant>,
}

impl ConnectionPair {
    fn is_settled(&self, now: Instant) -> bool {
        self.complete_since.is_some_and(|since| now.duration_since(since) >= SETTLE_DURATION)
    }
}

/// This node's connection pairs, by peer.
pub(super) struct ConnectionPairs {
    local_id: NodeId,
    pairs: BTreeMap<NodeId, ConnectionPair>,
    last_generation: u64,
}

/// What to do with a newly opened stream.
pub(super) enum StreamDecision {
    /// The stream joins the existing pair, or a new one.
    Keep,
    /// The stream replaces this pair, whose connections close.
    Replace(ConnectionPair),
    /// The existing pair is kept instead.
    Reject,
}

impl ConnectionPairs {
    pub(super) fn new(local_id: NodeId) -> Self {
        Self { local_id, pairs: BTreeMap::new(), last_generation: 0 }
    }

    pub(super) fn get_mut(&mut self, node: NodeId) -> Option<&mut ConnectionPair> {
        self.pairs.get_mut(&node)
    }

    pub(super) fn contains(&self, node: NodeId) -> bool {
        self.pairs.contains_key(&node)
    }

    pub(super) fn remove(&mut self, node: NodeId) -> Option<ConnectionPair> {
        self.pairs.remove(&node)
    }

    /// Returns the node to which a connection belongs.
    pub(super) fn owner(&self, connection: ConnectionId) -> Option<NodeId> {
        let owns = |pair: &ConnectionPair| pair.connections.values().any(|it| *it == connection);
        self.pairs.iter().find(|(_, pair)| owns(pair)).map(|(node, _)| *node)
    }

    /// Decides on a stream that was opened, and creates a pair for it if it needs one.
    pub(super) fn decide(
        &mut self,
        node: NodeId,
        is_outbound: bool,
        purpose: ConnectionPurpose,
        address: Option<String>,
        now: Instant,
    ) -> StreamDecision {
        let is_dialed_by_lower_id = |is_outbound: bool| is_outbound == (self.local_id < node);
        match self.pairs.get(&node) {
            None if purpose == ConnectionPurpose::Control => {
                self.insert_pair(node, is_outbound, address);
                StreamDecision::Keep
            }
            // The control connection of this bulk connection is gone.
            None => StreamDecision::Reject,
            Some(pair) if pair.is_outbound == is_outbound => {
                if !pair.connections.contains_key(&purpose) {
                    return StreamDecision::Keep;
                }
                if purpose == ConnectionPurpose::Bulk {
                    return StreamDecision::Reject;
                }
                // The other end dials again, so it has lost the old pair.
                self.replace(node, is_outbound, address)
            }
            Some(pair) if purpose == ConnectionPurpose::Control => {
                let is_redial = !is_outbound && pair.is_settled(now);
                if is_redial || is_dialed_by_lower_id(is_outbound) {
                    return self.replace(node, is_outbound, address);
                }
                StreamDecision::Reject
            }
            Some(_) => StreamDecision::Reject,
        }
    }

    fn replace(
        &mut self,
        node: NodeId,
        is_outbound: bool,
        address: Option<String>,
    ) -> StreamDecision {
        let old_pair = self.pairs.remove(&node);
        self.insert_pair(node, is_outbound, address);
        old_pair.map_or(StreamDecision::Keep, StreamDecision::Replace)
    }

    fn insert_pair(&mut self, node: NodeId, is_outbound: bool, address: Option<String>) {
        self.last_generation += 1;
        let pair = ConnectionPair {
            is_outbound,
            address,
            level: Level::LOWEST,
            generation: self.last_generation,
            connections: BTreeMap::new(),
            waiting_streams: BTreeMap::new(),
            complete_since: None,
        };
        self.pairs.insert(node, pair);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OTHER: NodeId = NodeId([5; 32]);

    /// Returns the decision on an incoming dial from a node that this node dialed `ago` earlier.
    fn inbound(me: u8, ago: Duration) -> StreamDecision {
        let (mut pairs, begun) = (ConnectionPairs::new(NodeId([me; 32])), Instant::now());
        let control = ConnectionPurpose::Control;
        assert!(matches!(pairs.decide(OTHER, true, control, None, begun), StreamDecision::Keep));
        pairs.get_mut(OTHER).unwrap().complete_since = Some(begun);
        pairs.decide(OTHER, false, control, None, begun + ago)
    }

    #[test]
    fn lower_node_id_wins_a_simultaneous_dial() {
        assert!(matches!(inbound(1, Duration::ZERO), StreamDecision::Reject));
        assert!(matches!(inbound(9, Duration::ZERO), StreamDecision::Replace(_)));
    }

    #[test]
    fn late_dial_replaces_the_existing_pair() {
        assert!(matches!(inbound(1, SETTLE_DURATION), StreamDecision::Replace(_)));
    }
}
