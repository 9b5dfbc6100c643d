//! Choice of the connections between two nodes that are kept.
//!
//! When two nodes dial each other at the same time there are four connections. Both ends keep the two that the
//! node with the lower id has dialed. A node that dials later has lost its connections, so the new ones replace
//! the old ones. The later dial may also come from another process with the same key, as on a cloned disk. Then
//! the two processes replace each other in turn, and the leader hears both.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use baton_base::id::NodeId;
use baton_base::level::Level;
use libp2p::swarm::{ConnectionId, Stream};

use super::OPEN_WITHIN;
use super::behaviour::Purpose;

/// Time after the completion of a pair in which an incoming dial may still have begun before it.
const SETTLED_AFTER: Duration = OPEN_WITHIN;

/// Pair of connections to one node, complete or not.
pub(super) struct Pair {
    /// Whether this node has dialed it.
    pub(super) outbound: bool,
    /// Dialed address.
    pub(super) address: Option<String>,
    /// Highest level that both nodes understand.
    pub(super) level: Level,
    /// Number that distinguishes pairs to the same node.
    pub(super) generation: u64,
    /// Connections by their purpose.
    pub(super) connections: BTreeMap<Purpose, ConnectionId>,
    /// Streams that wait for the other one of the pair.
    pub(super) waiting: BTreeMap<Purpose, Stream>,
    /// Time since which both streams are open and in use.
    pub(super) complete_since: Option<Instant>,
}

impl Pair {
    fn is_settled(&self, now: Instant) -> bool {
        self.complete_since.is_some_and(|since| now.duration_since(since) >= SETTLED_AFTER)
    }
}

/// Pairs of one node.
pub(super) struct Pairs {
    me: NodeId,
    pairs: BTreeMap<NodeId, Pair>,
    generations: u64,
}

/// Decision on a stream that was opened.
pub(super) enum Verdict {
    /// The stream joins the existing pair, or a new one.
    Keep,
    /// The stream replaces this pair, whose connections close.
    Replace(Pair),
    /// The existing pair is kept instead.
    Refuse,
}

impl Pairs {
    pub(super) fn new(me: NodeId) -> Self {
        Self { me, pairs: BTreeMap::new(), generations: 0 }
    }

    pub(super) fn get_mut(&mut self, node: NodeId) -> Option<&mut Pair> {
        self.pairs.get_mut(&node)
    }

    pub(super) fn contains(&self, node: NodeId) -> bool {
        self.pairs.contains_key(&node)
    }

    pub(super) fn remove(&mut self, node: NodeId) -> Option<Pair> {
        self.pairs.remove(&node)
    }

    /// Returns the node to which a connection belongs.
    pub(super) fn owner(&self, connection: ConnectionId) -> Option<NodeId> {
        let owns = |pair: &Pair| pair.connections.values().any(|it| *it == connection);
        self.pairs.iter().find(|(_, pair)| owns(pair)).map(|(node, _)| *node)
    }

    /// Decides on a stream that was opened, and creates a pair for it if it needs one.
    pub(super) fn decide(
        &mut self,
        node: NodeId,
        outbound: bool,
        purpose: Purpose,
        address: Option<String>,
        now: Instant,
    ) -> Verdict {
        let preferred = |outbound: bool| outbound == (self.me < node);
        match self.pairs.get(&node) {
            None if purpose == Purpose::Control => {
                self.begin(node, outbound, address);
                Verdict::Keep
            }
            // The control connection of this bulk connection is gone.
            None => Verdict::Refuse,
            Some(pair) if pair.outbound == outbound => {
                if !pair.connections.contains_key(&purpose) {
                    return Verdict::Keep;
                }
                if purpose == Purpose::Bulk {
                    return Verdict::Refuse;
                }
                // The other end dials again, so it has lost the old pair.
                self.replace(node, outbound, address)
            }
            Some(pair) if purpose == Purpose::Control => {
                let anew = !outbound && pair.is_settled(now);
                if anew || preferred(outbound) {
                    return self.replace(node, outbound, address);
                }
                Verdict::Refuse
            }
            Some(_) => Verdict::Refuse,
        }
    }

    fn replace(&mut self, node: NodeId, outbound: bool, address: Option<String>) -> Verdict {
        let old = self.pairs.remove(&node);
        self.begin(node, outbound, address);
        old.map_or(Verdict::Keep, Verdict::Replace)
    }

    fn begin(&mut self, node: NodeId, outbound: bool, address: Option<String>) {
        self.generations += 1;
        let pair = Pair {
            outbound,
            address,
            level: Level::LOWEST,
            generation: self.generations,
            connections: BTreeMap::new(),
            waiting: BTreeMap::new(),
            complete_since: None,
        };
        self.pairs.insert(node, pair);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OTHER: NodeId = NodeId([5; 32]);

    /// Returns the decision on a dial by a node that this node has dialed `ago` before.
    fn inbound(me: u8, ago: Duration) -> Verdict {
        let (mut pairs, begun) = (Pairs::new(NodeId([me; 32])), Instant::now());
        let control = Purpose::Control;
        assert!(matches!(pairs.decide(OTHER, true, control, None, begun), Verdict::Keep));
        pairs.get_mut(OTHER).unwrap().complete_since = Some(begun);
        pairs.decide(OTHER, false, control, None, begun + ago)
    }

    #[test]
    fn of_two_that_dial_each_other_the_lower_one_wins() {
        assert!(matches!(inbound(1, Duration::ZERO), Verdict::Refuse));
        assert!(matches!(inbound(9, Duration::ZERO), Verdict::Replace(_)));
    }

    #[test]
    fn who_dials_long_after_it_was_connected_is_let_in() {
        assert!(matches!(inbound(1, SETTLED_AFTER), Verdict::Replace(_)));
    }
}
