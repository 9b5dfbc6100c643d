//! Messages between neighbors, and the inputs and outputs of a gossip.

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
    /// Releases whose headers the sender has. The receiver pulls those that it lacks.
    Ids(Vec<ReleaseId>),
    /// Request for these headers, as far as the receiver has them.
    Pull(Vec<ReleaseId>),
}

/// Input of a gossip.
#[derive(Clone, Debug)]
pub enum Input {
    /// The time returned by `poll_timeout` has come.
    Timeout,
    /// A neighbor has connected.
    Up {
        /// The neighbor.
        node: NodeId,
    },
    /// A neighbor has disconnected.
    Down {
        /// The neighbor.
        node: NodeId,
    },
    /// A message arrived from a neighbor.
    Message {
        /// The neighbor.
        from: NodeId,
        /// The message.
        message: GossipMessage,
    },
    /// Spreads this header to all nodes.
    Publish(SignedHeader),
    /// Answer to [`Output::Received`].
    Verdict {
        /// The release.
        release: ReleaseId,
        /// Whether to keep and spread it.
        keep: bool,
    },
    /// The head of this node's log has changed.
    Head(LogHead),
}

/// Output of a gossip.
#[derive(Clone, Debug, PartialEq)]
pub enum Output {
    /// Sends a message to a neighbor.
    Send {
        /// The neighbor.
        to: NodeId,
        /// Message to send.
        message: GossipMessage,
    },
    /// Header that is new here. The owner judges it and answers with [`Input::Verdict`].
    Received {
        /// The sender.
        from: NodeId,
        /// The header.
        header: SignedHeader,
    },
    /// Head that a neighbor reported.
    NeighborHead {
        /// The neighbor.
        node: NodeId,
        /// Head of the neighbor's log.
        head: LogHead,
    },
    /// A neighbor broke the protocol.
    Misbehaved {
        /// The neighbor.
        node: NodeId,
        /// The violation.
        reason: String,
    },
}
