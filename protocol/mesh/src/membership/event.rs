//! Inputs and outputs of the membership.

use std::sync::Arc;

use crate::membership::{NodeAddress, Roster};
use baton_base::id::{NodeId, ZoneName};
use baton_base::level::Level;

/// Change of a connection, reported by the driver.
#[derive(Clone, Debug)]
pub enum ConnectionEvent {
    /// A connection is open, and the transport has proved the identity of the other node. The control channel and
    /// the bulk channel can both be used.
    Connected {
        /// Connected node.
        node: NodeId,
        /// Dialed address, if this node opened the connection.
        address: Option<NodeAddress>,
        /// Highest level that both nodes understand.
        level: Level,
    },
    /// A connection was closed.
    Disconnected {
        /// Node that was at the other end.
        node: NodeId,
    },
    /// An attempt to connect failed.
    DialFailed {
        /// Dialed address.
        address: NodeAddress,
    },
}

/// Order to the driver to open or close a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConnectionCommand {
    /// Open a connection. Answered by [`ConnectionEvent::Connected`] or [`ConnectionEvent::DialFailed`].
    Dial {
        /// Address to dial.
        address: NodeAddress,
        /// Node that must answer, if known.
        expect: Option<NodeId>,
    },
    /// Close the connection to a node.
    HangUp {
        /// Node at the other end.
        node: NodeId,
        /// Reason, for the node's log.
        reason: String,
    },
}

/// Event that a membership handles.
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
    Admitted {
        /// Node that was admitted.
        node: NodeId,
    },
    /// A frame arrived.
    FrameReceived {
        /// Sender of the frame.
        node: NodeId,
    },
    /// A member has other addresses than the roster says.
    Moved {
        /// Member that has moved, which may be this node.
        node: NodeId,
        /// Present addresses of that member.
        addresses: Vec<NodeAddress>,
    },
    /// Current leader of the log, if known.
    Leader(Option<NodeId>),
}

/// Action that a membership requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Open or close a connection.
    Connection(ConnectionCommand),
    /// Store the address book on disk.
    SaveAddressBook(Vec<u8>),
    /// A node is connected and has proved its membership.
    Up {
        /// The connected node.
        node: NodeId,
    },
    /// A connected node is now a neighbor, by its choice or this node's: the two exchange chunks. Emitted
    /// again if its zone turns out to be another one.
    Near {
        /// The neighbor.
        node: NodeId,
        /// Zone of the neighbor.
        zone: Option<ZoneName>,
    },
    /// A node that is still connected is no longer a neighbor.
    Far {
        /// The former neighbor.
        node: NodeId,
    },
    /// A node disconnected, and is no longer a neighbor either.
    Down {
        /// The disconnected node.
        node: NodeId,
    },
}
