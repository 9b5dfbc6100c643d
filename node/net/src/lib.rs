//! Connections between nodes: libp2p over TCP with TLS.
//!
//! Two nodes share a pair of connections, one for control frames and one for bulk data, so that a
//! small frame never waits behind a chunk. Each connection carries one stream of length-prefixed
//! frames. Separate tasks read and write the streams, outside the event loop that drives libp2p.
//!
//! - `behaviour`: negotiates with libp2p whether a connection is for control or bulk data
//! - `event_loop`: the event loop
//! - `pairs`: decides which connections between two nodes are kept
//! - `transport`: sets up a connection from the layers `socket`, `tls` and `single_stream`
//! - `stream`: reads and writes frames
//!
//! libp2p's identify, kad and gossipsub are not used. They would talk to a peer before it has
//! proved its membership, and the simulator could not run them.

mod behaviour;
mod bulk_frame;
mod event_loop;
mod pairs;
mod single_stream;
pub(crate) mod socket;
mod stream;
#[cfg(test)]
mod tests;
mod tls;
mod transport;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use baton_base::collect::CollectTree as _;
use baton_base::id::NodeId;
use baton_base::level::Level;
use baton_base::limits::{CHUNK_BYTES_MAX, CONTROL_FRAME_BYTES_MAX};
use baton_mesh::diagnosis::ConnectionFailure;
use futures::future::BoxFuture;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use baton_host::connection_limit::ConnectionSource;
pub use bulk_frame::BulkFrame;
use stream::SendQueue;

/// Capacity of the event queue to the node's main loop. When the queue is full, reading from peers
/// pauses.
const EVENT_QUEUE_MAX: usize = 4096;

/// Limit for the control frames in that queue: 16 of the longest, or thousands of typical ones.
const EVENT_QUEUE_BYTES_MAX: usize = 16 * CONTROL_FRAME_BYTES_MAX;

/// Capacity of the queue of received chunks that wait to be written to disk.
const BULK_EVENTS_MAX: usize = 1024;

/// Limit for the chunks in that queue: 2 of the longest, or hundreds of typical ones.
const BULK_BYTES_MAX: usize = 2 * CHUNK_BYTES_MAX;

#[derive(Clone, Debug)]
pub struct NetConfig {
    /// Seed of the node's Ed25519 key.
    pub key_seed: [u8; 32],
    /// Addresses to listen on. Port 0 takes any free port.
    pub listen: Vec<SocketAddr>,
    /// Timeout for each step until a connection is usable: the transport handshake, opening both
    /// connections and their streams, and the peer's proof of membership. Usually
    /// [`DEFAULT_OPEN_TIMEOUT`].
    pub open_timeout: Duration,
}

/// Long enough for a handshake over a slow link on a busy machine, yet short enough that an idle
/// stranger cannot hold a connection for long.
pub const DEFAULT_OPEN_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub enum NetEvent {
    /// Both connections to a node are open.
    Connected {
        /// Authenticated by the transport.
        node: NodeId,
        /// Address that was dialed, if this node dialed.
        address: Option<String>,
        /// Highest level (protocol version) that both nodes understand.
        level: Level,
    },
    /// Both connections are closed.
    Disconnected { node: NodeId, reason: String },
    DialFailed {
        address: String,
        /// `None` if the node is connected already.
        failure: Option<ConnectionFailure>,
    },
    Control {
        from: NodeId,
        bytes: Vec<u8>,
        /// Holds this frame's share of the queue's byte limit until it is dropped.
        queue_permit: OwnedSemaphorePermit,
    },
    /// A chunk was handed to the socket.
    BulkSent {
        /// Sender's number for the chunk.
        ticket: u64,
        wire_bytes: u32,
    },
    /// A chunk was canceled before it was sent.
    BulkDropped {
        /// Sender's number for the chunk.
        ticket: u64,
    },
}

/// Chunk that was received.
#[derive(Debug)]
pub struct BulkEvent {
    pub from: NodeId,
    pub frame: BulkFrame,
    /// Holds this chunk's share of the queue's byte limit until it is dropped.
    pub queue_permit: OwnedSemaphorePermit,
}

/// Reason why the network could not be started.
#[derive(Debug, thiserror::Error)]
pub enum NetError {
    #[error("cannot listen on {address}: {reason}; is another baton running, or set `listen`?")]
    Listen { address: SocketAddr, reason: String },
    /// libp2p rejects the key or its configuration.
    #[error("the transport cannot be set up: {0}")]
    Setup(String),
}

/// Handle of the network. Cheap to clone; no call blocks.
#[derive(Clone)]
pub struct NetHandle {
    commands: mpsc::UnboundedSender<NetCommand>,
    send_queues: SendQueueMap,
    listen_addresses: Vec<SocketAddr>,
}

pub(crate) type SendQueueMap = Arc<Mutex<BTreeMap<NodeId, SendQueue>>>;

/// Command to the event loop. The channel is unbounded, because the peer limits how many commands
/// there are.
pub(crate) enum NetCommand {
    Dial(String, Option<NodeId>),
    Disconnect(NodeId, String),
    Admit(NodeId),
    Reserve(usize, BTreeSet<ConnectionSource>),
    Shutdown,
}

/// Network of one node, with the events that arrive from it.
pub struct Net {
    pub handle: NetHandle,
    /// Events of connections, and control frames.
    pub events: mpsc::Receiver<NetEvent>,
    /// Received chunks. While this queue is full, the sending peers wait.
    pub bulk: mpsc::Receiver<BulkEvent>,
}

impl Net {
    #[inline(never)] // a plain `async fn` is compiled in the caller's crate, with its level of optimization
    pub fn start(config: NetConfig) -> BoxFuture<'static, Result<Self, NetError>> {
        Box::pin(Self::listen(config))
    }

    async fn listen(config: NetConfig) -> Result<Self, NetError> {
        let (commands, command_receiver) = mpsc::unbounded_channel();
        let (event_sender, events) = mpsc::channel(EVENT_QUEUE_MAX);
        let (bulk_sender, bulk) = mpsc::channel(BULK_EVENTS_MAX);
        let send_queues = SendQueueMap::default();
        let channels = event_loop::EventChannels {
            events: event_sender,
            event_free_bytes: Arc::new(Semaphore::new(EVENT_QUEUE_BYTES_MAX)),
            bulk: bulk_sender,
            bulk_free_bytes: Arc::new(Semaphore::new(BULK_BYTES_MAX)),
            send_queues: Arc::clone(&send_queues),
        };
        let listen_addresses = event_loop::start(&config, command_receiver, channels).await?;
        Ok(Self { handle: NetHandle { commands, send_queues, listen_addresses }, events, bulk })
    }
}

impl NetHandle {
    pub fn listen_addresses(&self) -> &[SocketAddr] {
        &self.listen_addresses
    }

    /// Opens both connections to `host:port`. The result is a `Connected` or `DialFailed` event.
    pub fn dial(&self, address: String, expected_node: Option<NodeId>) {
        let _ = self.commands.send(NetCommand::Dial(address, expected_node));
    }

    /// Sends a control frame. A peer that does not read its frames is disconnected.
    pub fn send_control(&self, to: NodeId, bytes: Vec<u8>) {
        let result = self.with_send_queue(to, |send_queue| send_queue.send_control(bytes));
        if result == Some(false) {
            self.disconnect(to, "it does not read what it is sent".to_owned());
        }
    }

    /// Sends a chunk. Returns false if there is no connection or its queue is full.
    pub fn send_bulk(&self, to: NodeId, ticket: u64, frame: BulkFrame) -> bool {
        self.with_send_queue(to, |send_queue| send_queue.send_bulk(ticket, frame)).unwrap_or(false)
    }

    /// Returns whether chunks wait for the connection to a node.
    pub fn has_bulk_backlog(&self, to: NodeId) -> bool {
        self.with_send_queue(to, SendQueue::has_bulk_backlog).unwrap_or(false)
    }

    /// Cancels a chunk that still waits to be sent.
    pub fn cancel_bulk(&self, to: NodeId, ticket: u64) {
        self.with_send_queue(to, |send_queue| send_queue.cancel_bulk(ticket));
    }

    /// Closes both connections to a node.
    pub fn disconnect(&self, node: NodeId, reason: String) {
        let _ = self.commands.send(NetCommand::Disconnect(node, reason));
    }

    /// Lifts the limit of a few frames for a node that has proved its membership.
    pub fn admit(&self, node: NodeId) {
        self.with_send_queue(node, |send_queue| send_queue.admit());
        let _ = self.commands.send(NetCommand::Admit(node));
    }

    /// Raises the connection limit for this many members. Their addresses get reserved slots, so
    /// that a flood from other addresses cannot lock them out.
    pub fn reserve(&self, members: usize, addresses: impl IntoIterator<Item = IpAddr>) {
        let sources = addresses.into_iter().map(ConnectionSource::from).collect_set();
        let _ = self.commands.send(NetCommand::Reserve(members, sources));
    }

    /// Closes all connections.
    pub fn shutdown(&self) {
        let _ = self.commands.send(NetCommand::Shutdown);
    }

    fn with_send_queue<T>(&self, node: NodeId, act: impl FnOnce(&SendQueue) -> T) -> Option<T> {
        let send_queues = self.send_queues.lock().unwrap_or_else(PoisonError::into_inner);
        send_queues.get(&node).map(act)
    }
}
