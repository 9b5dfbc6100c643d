//! Gossip messages, and the inputs and outputs of the gossip state machine.

use serde::{Deserialize, Serialize};

use crate::signed_header::SignedHeader;
use baton_base::id::{LogIndex, NodeId, ReleaseId, Term};

/// Position of a node in the log, and the leader that it knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogHead {
    /// Last entry that was applied.
    pub index: LogIndex,
    /// Term of the leader, as far as the sender knows it; otherwise 0.
    pub term: Term,
    /// Node of the leader.
    pub leader: Option<NodeId>,
}

/// Message between two neighbors.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum GossipMessage {
    /// Headers that are new or were pulled.
    Headers(Vec<SignedHeader>),
    /// Head of the sender's log.
    Head(LogHead),
    /// BLAKE3 hash of the sorted ids of all headers that the sender has, and its head.
    Digest([u8; 32], LogHead),
    /// Releases whose headers the sender has. The receiver pulls the ones that it is missing.
    Ids(Vec<ReleaseId>),
    /// Request for these headers. The receiver sends the ones that it has.
    Pull(Vec<ReleaseId>),
}

#[derive(Clone, Debug)]
pub enum Input {
    /// The time returned by `poll_timeout` has come.
    Timeout,
    /// A neighbor has connected.
    Up { node: NodeId },
    /// A neighbor has disconnected.
    Down { node: NodeId },
    /// A message arrived from a neighbor.
    Message { from: NodeId, message: GossipMessage },
    /// Spreads this header to all nodes.
    Publish(SignedHeader),
    /// Response to [`Output::Received`].
    Verdict {
        release: ReleaseId,
        /// Whether to keep and spread the header.
        keep: bool,
    },
    /// The head of this node's log has changed.
    Head(LogHead),
}

#[derive(Clone, Debug, PartialEq)]
pub enum Output {
    /// Sends a message to a neighbor.
    Send { to: NodeId, message: GossipMessage },
    /// A new header has arrived. The owner of the state machine verifies it and responds with
    /// [`Input::Verdict`].
    Received { from: NodeId, header: SignedHeader },
    /// Head that a neighbor reported.
    NeighborHead { node: NodeId, head: LogHead },
    /// A neighbor broke the protocol.
    Misbehaved { node: NodeId, reason: String },
}
