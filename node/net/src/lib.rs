//! Connections between nodes: libp2p over TCP with TLS.
//!
//! Two nodes have two connections, one for control and one for bulk data, so that a small frame never waits
//! behind a chunk. Each connection carries one stream of length-prefixed frames. Separate tasks read and write
//! the streams, outside the loop that drives libp2p.
//!
//! * `behaviour`: the purpose of each connection, towards libp2p
//! * `task`: the loop; `pairs`: which connections between two nodes are kept
//! * `transport`: setup of a connection; `socket`, `tls`, `single_stream`: its layers
//! * `stream`: frames on one stream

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
use futures::future::BoxFuture;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use baton_host::connection_limit::ConnectionSource;
pub use bulk_frame::BulkFrame;
use stream::SendQueue;

/// Events that may wait for the node's loop. When it lags, reading waits.
const EVENT_QUEUE_MAX: usize = 4096;

/// Bytes of control frames that may wait for the node's loop: 16 of the longest, or thousands of usual ones.
const EVENT_QUEUE_BYTES_MAX: usize = 16 * CONTROL_FRAME_BYTES_MAX;

/// Chunks that may wait to be written.
const BULK_EVENTS_MAX: usize = 1024;

/// Bytes of chunks that may wait to be written to the disk: 2 of the longest, or hundreds of usual ones.
const BULK_BYTES_MAX: usize = 2 * CHUNK_BYTES_MAX;

/// Settings of the network.
#[derive(Clone, Debug)]
pub struct NetConfig {
    /// Seed of the node's Ed25519 key.
    pub key_seed: [u8; 32],
    /// Addresses to listen on. Port 0 takes any free port.
    pub listen: Vec<SocketAddr>,
    /// Timeout for each step until a connection is usable: the handshakes of the transport, the opening of both
    /// connections with their streams, and the peer's proof. Usually [`DEFAULT_OPEN_TIMEOUT`].
    pub open_timeout: Duration,
}

/// Usual timeout: enough for a handshake over a slow link and a busy processor, and short for a peer that only
/// occupies a connection.
pub const DEFAULT_OPEN_TIMEOUT: Duration = Duration::from_secs(10);

/// Reason of an unneeded dial.
pub const CONNECTED_ALREADY: &str = "connected already";

/// Event of the network.
#[derive(Debug)]
pub enum NetEvent {
    /// Both connections to a node are open.
    Connected {
        /// Node, as proved by the transport.
        node: NodeId,
        /// Address that was dialed, if this node dialed.
        address: Option<String>,
        /// Highest level that both nodes understand.
        level: Level,
    },
    /// Both connections are closed.
    Disconnected {
        /// Disconnected node.
        node: NodeId,
        /// Reason.
        reason: String,
    },
    /// A dial has failed.
    DialFailed {
        /// Dialed address.
        address: String,
        /// Reason.
        reason: String,
    },
    /// A control frame was received.
    Control {
        /// Sender of the frame.
        from: NodeId,
        /// Content of the frame.
        bytes: Vec<u8>,
        /// Share of the bytes that may wait.
        queue_permit: OwnedSemaphorePermit,
    },
    /// A chunk was handed to the socket.
    BulkSent {
        /// Receiver of the chunk.
        to: NodeId,
        /// Sender's number for the chunk.
        ticket: u64,
    },
    /// A chunk was not sent.
    BulkDropped {
        /// Receiver of the chunk.
        to: NodeId,
        /// Sender's number for the chunk.
        ticket: u64,
    },
}

/// Chunk that was received.
#[derive(Debug)]
pub struct BulkEvent {
    /// Sender of the chunk.
    pub from: NodeId,
    /// The chunk.
    pub frame: BulkFrame,
    /// Share of the bytes that may wait.
    pub queue_permit: OwnedSemaphorePermit,
}

/// Reason why the network could not be started.
#[derive(Debug, thiserror::Error)]
pub enum NetError {
    /// The node cannot listen on an address.
    #[error("cannot listen on {address}: {reason}; is another baton running, or set `listen`?")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// System error.
        reason: String,
    },
    /// libp2p refuses the key or its own configuration.
    #[error("the transport cannot be set up: {0}")]
    Setup(String),
}

/// Handle of the network. Cheap to clone; no call blocks.
#[derive(Clone)]
pub struct NetHandle {
    commands: mpsc::UnboundedSender<NetCommand>,
    send_queues: SendQueueMap,
    listening: Vec<SocketAddr>,
}

pub(crate) type SendQueueMap = Arc<Mutex<BTreeMap<NodeId, SendQueue>>>;

/// Request to the loop. The peer limits how many there are.
pub(crate) enum NetCommand {
    Dial(String, Option<NodeId>),
    Disconnect(NodeId, String),
    Admit(NodeId),
    Reserve(usize, BTreeSet<ConnectionSource>),
    Shutdown,
}

/// Network of one node, with the events that arrive from it.
pub struct Net {
    /// Handle to the network.
    pub handle: NetHandle,
    /// Events of connections, and control frames.
    pub events: mpsc::Receiver<NetEvent>,
    /// Chunks. If they are not taken, their senders wait.
    pub bulk: mpsc::Receiver<BulkEvent>,
}

impl Net {
    /// Starts to listen.
    ///
    /// # Errors
    /// See [`NetError`].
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
        let listening = event_loop::start(&config, command_receiver, channels).await?;
        Ok(Self { handle: NetHandle { commands, send_queues, listening }, events, bulk })
    }
}

impl NetHandle {
    /// Returns the listen addresses.
    pub fn listen_addresses(&self) -> &[SocketAddr] {
        &self.listening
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

    /// Cancels a chunk that still waits to be sent.
    pub fn cancel_bulk(&self, to: NodeId, ticket: u64) {
        self.with_send_queue(to, |send_queue| send_queue.cancel_bulk(ticket));
    }

    /// Closes both connections to a node.
    pub fn disconnect(&self, node: NodeId, reason: String) {
        let _ = self.commands.send(NetCommand::Disconnect(node, reason));
    }

    /// Lets a node that has proved its membership send more than a few frames.
    pub fn admit(&self, node: NodeId) {
        self.with_send_queue(node, |send_queue| send_queue.admit());
        let _ = self.commands.send(NetCommand::Admit(node));
    }

    /// Makes room for the connections of so many members. Their addresses get slots of their own, so that a flood from
    /// elsewhere cannot keep them out.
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
