//! Inputs and outputs of the membership state machine.

use std::sync::Arc;

use crate::membership::{NodeAddress, Roster};
use baton_base::id::{NodeId, ZoneName};
use baton_base::level::Level;

/// Change of a connection, reported by the driver.
#[derive(Clone, Debug)]
pub enum ConnectionEvent {
    /// A connection is open, and the transport has proved the identity of the other node. The
    /// control channel and the bulk channel can both be used.
    Connected {
        node: NodeId,
        /// Dialed address, if this node opened the connection.
        address: Option<NodeAddress>,
        /// Highest compatibility level (version of the formats) that both nodes understand.
        level: Level,
    },
    /// A connection was closed.
    Disconnected { node: NodeId },
    /// An attempt to connect failed.
    DialFailed { address: NodeAddress },
}

/// Request to the driver to open or close a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConnectionCommand {
    /// Open a connection. The result is [`ConnectionEvent::Connected`] or
    /// [`ConnectionEvent::DialFailed`].
    Dial {
        address: NodeAddress,
        /// Node that is expected at the address, if known.
        expected_node: Option<NodeId>,
    },
    /// Close the connection to a node.
    HangUp {
        node: NodeId,
        /// Reason, for the node's log.
        reason: String,
    },
}

#[derive(Clone, Debug)]
pub enum Input {
    /// The time of `poll_timeout` was reached.
    Timeout,
    /// The committed members have changed.
    Roster(Arc<Roster>),
    /// Bootstrap addresses, at which the mesh may be found.
    Bootstrap(Vec<NodeAddress>),
    /// Address book that was last emitted by [`Output::SaveAddressBook`].
    RestoreAddressBook(Vec<u8>),
    /// A connection was opened or closed.
    Connection(ConnectionEvent),
    /// The node at the other end has proved its membership.
    Admitted { node: NodeId },
    /// A frame arrived.
    FrameReceived { node: NodeId },
    /// A member's addresses differ from those in the roster.
    Moved {
        /// Member that has moved, which may be this node.
        node: NodeId,
        /// Current addresses of that member.
        addresses: Vec<NodeAddress>,
    },
    /// Another member reaches this one, so a dial is worth trying before its backoff has passed.
    SeenByOthers(NodeId),
    /// Current leader of the log, if known.
    Leader(Option<NodeId>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Open or close a connection.
    Connection(ConnectionCommand),
    /// Store the address book on disk.
    SaveAddressBook(Vec<u8>),
    /// A node is connected and has proved its membership.
    Up { node: NodeId },
    /// A connected node has become a neighbor, by its choice or this node's: the two exchange
    /// chunks. Emitted again if the neighbor's zone changes.
    Near { node: NodeId, zone: Option<ZoneName> },
    /// A node that is still connected is no longer a neighbor.
    Far { node: NodeId },
    /// A node disconnected, and is no longer a neighbor either.
    Down { node: NodeId },
}
