//! The event loop that drives libp2p: it listens, dials, and hands each complete pair of
//! connections to its stream tasks.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

use baton_base::id::NodeId;
use baton_mesh::diagnosis::ConnectionFailure;
use futures::StreamExt as _;
use libp2p::core::transport::TransportError;
use libp2p::identity::{Keypair, PublicKey, ed25519};
use libp2p::multiaddr::{Multiaddr, Protocol};
use libp2p::swarm::dial_opts::{DialOpts, PeerCondition};
use libp2p::swarm::{ConnectionId, DialError, SwarmEvent};
use libp2p::{PeerId, Swarm};
use tokio::sync::{Semaphore, mpsc};

use super::behaviour::{
    Behaviour, ConnectedAlready, ConnectionPurpose, OpenedStream, UNPROVEN_MAX,
};
use super::pairs::{ConnectionPair, ConnectionPairs, StreamDecision};
use super::stream::{self, SendQueue};
use super::{BulkEvent, NetCommand, NetConfig, NetError, NetEvent, SendQueueMap, transport};
use baton_host::connection::{node_id_from_key, node_id_from_peer};
use baton_host::connection_limit::ConnectionLimiter;

/// Never reached in practice, because gossip uses each connection every few seconds.
const IDLE_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

const LISTEN_TIMEOUT: Duration = Duration::from_secs(5);

/// How long to wait for a port that is in use. If a daemon was killed while it spawned a process,
/// that process briefly holds a copy of its sockets.
const PORT_RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

const NAMES_MAX: usize = 4096;

/// Channels on which the loop and the readers of all streams report events.
#[derive(Clone)]
pub(super) struct EventChannels {
    pub(super) events: mpsc::Sender<NetEvent>,
    /// Bytes of control frames that may still be queued.
    pub(super) event_free_bytes: Arc<Semaphore>,
    pub(super) bulk: mpsc::Sender<BulkEvent>,
    /// Bytes of chunks that may still be queued.
    pub(super) bulk_free_bytes: Arc<Semaphore>,
    pub(super) send_queues: SendQueueMap,
}

struct PendingDial {
    address: String,
    multiaddr: Multiaddr,
    purpose: ConnectionPurpose,
}

/// Message to the event loop from a task that it has spawned.
enum TaskMessage {
    /// The connection's time to become part of a complete pair has run out.
    PairDeadline(ConnectionId),
    /// The dialed address, the node that is expected there, and the result of the DNS lookup.
    Resolved(String, Option<NodeId>, Vec<SocketAddr>),
    /// The node, the generation of its connection pair, and the reason.
    StreamsClosed(NodeId, u64, String),
}

struct EventLoop {
    swarm: Swarm<Behaviour>,
    /// Slots for incoming connections that are being set up.
    handshake_slots: ConnectionLimiter,
    pairs: ConnectionPairs,
    dials: BTreeMap<ConnectionId, PendingDial>,
    /// Number of failed dials of each name that has several addresses. The next dial takes the next
    /// address, because one family, or one machine behind the name, may never answer.
    name_failures: BTreeMap<String, usize>,
    channels: EventChannels,
    task_messages: mpsc::UnboundedSender<TaskMessage>,
    open_timeout: Duration,
}

/// Binds the addresses and starts the loop.
pub(super) async fn start(
    config: &NetConfig,
    commands: mpsc::UnboundedReceiver<NetCommand>,
    channels: EventChannels,
) -> Result<Vec<SocketAddr>, NetError> {
    let handshake_slots = ConnectionLimiter::new(UNPROVEN_MAX);
    let (mut swarm, local_id) = build_swarm(config, handshake_slots.clone())?;
    let mut bound_addresses = Vec::new();
    for address in &config.listen {
        let port = listen(&mut swarm, *address).await?;
        bound_addresses.push(SocketAddr::new(address.ip(), port));
    }
    // Unbounded, because there are two messages for each connection and one for each dial. libp2p
    // and the peer limit the number of both.
    let (task_messages, task_receiver) = mpsc::unbounded_channel();
    let (pairs, dials, open_timeout) =
        (ConnectionPairs::new(local_id), BTreeMap::new(), config.open_timeout);
    let task = EventLoop {
        swarm,
        handshake_slots,
        pairs,
        dials,
        name_failures: BTreeMap::new(),
        channels,
        task_messages,
        open_timeout,
    };
    tokio::spawn(task.run(commands, task_receiver));
    Ok(bound_addresses)
}

/// Builds the libp2p swarm for the key in `config`, and returns it with this node's id.
fn build_swarm(
    config: &NetConfig,
    handshake_slots: ConnectionLimiter,
) -> Result<(Swarm<Behaviour>, NodeId), NetError> {
    let setup_error = |error: &dyn std::fmt::Display| NetError::Setup(error.to_string());
    let mut seed = config.key_seed;
    let secret = ed25519::SecretKey::try_from_bytes(&mut seed).map_err(|it| setup_error(&it))?;
    let key = Keypair::from(ed25519::Keypair::from(secret));
    let local_id = node_id_from_key(&key.public())
        .ok_or_else(|| NetError::Setup("not an Ed25519 key".into()))?;
    let transport = transport::build(&key, config.open_timeout, handshake_slots)
        .map_err(|it| setup_error(&it))?;
    let swarm_config =
        libp2p::swarm::Config::with_tokio_executor().with_idle_connection_timeout(IDLE_TIMEOUT);
    let peer = key.public().to_peer_id();
    Ok((Swarm::new(transport, Behaviour::default(), peer, swarm_config), local_id))
}

/// Listens on `address` and returns the port. Returns no address, because libp2p reports those of
/// all interfaces in any order, which does not show the one that other machines can reach.
async fn listen(swarm: &mut Swarm<Behaviour>, address: SocketAddr) -> Result<u16, NetError> {
    let listen_error = |reason: String| NetError::Listen { address, reason };
    // libp2p would share a port with another process, so this checks first whether one uses it.
    let started_at = Instant::now();
    while let Err(error) = std::net::TcpListener::bind(address) {
        if error.kind() != std::io::ErrorKind::AddrInUse
            || started_at.elapsed() > PORT_RELEASE_TIMEOUT
        {
            return Err(listen_error(error.to_string()));
        }
        tokio::time::sleep(PORT_RELEASE_TIMEOUT / 20).await;
    }
    let listener =
        swarm.listen_on(to_multiaddr(address)).map_err(|it| listen_error(it.to_string()))?;
    let bound_port = async {
        loop {
            match swarm.select_next_some().await {
                SwarmEvent::NewListenAddr { listener_id, address } if listener_id == listener => {
                    return tcp_port(&address).ok_or_else(|| "no TCP address".to_owned());
                }
                SwarmEvent::ListenerClosed { listener_id, reason, .. }
                    if listener_id == listener =>
                {
                    return Err(reason.err().map_or_else(String::new, |it| it.to_string()));
                }
                _ => {}
            }
        }
    };
    let bound_port = tokio::time::timeout(LISTEN_TIMEOUT, bound_port).await;
    bound_port
        .map_err(|_| listen_error("no answer from the system".to_owned()))?
        .map_err(listen_error)
}

impl EventLoop {
    async fn run(
        mut self,
        mut commands: mpsc::UnboundedReceiver<NetCommand>,
        mut task_receiver: mpsc::UnboundedReceiver<TaskMessage>,
    ) {
        loop {
            tokio::select! {
                command = commands.recv() => match command {
                    Some(NetCommand::Dial(address, expected_node)) => self.resolve(address, expected_node),
                    Some(NetCommand::Disconnect(node, reason)) => self.disconnect(node, reason).await,
                    Some(NetCommand::Admit(node)) => self.admit(node),
                    Some(NetCommand::Reserve(members, sources)) => {
                        self.handshake_slots.reserve(sources.clone());
                        self.swarm.behaviour_mut().reserve(members, sources);
                    }
                    Some(NetCommand::Shutdown) | None => return,
                },
                Some(message) = task_receiver.recv() => match message {
                    TaskMessage::Resolved(address, expected_node, resolved) => self.dial(address, expected_node, resolved).await,
                    TaskMessage::PairDeadline(connection) => self.close_if_unpaired(connection).await,
                    TaskMessage::StreamsClosed(node, generation, reason) => self.handle_streams_closed(node, generation, reason).await,
                },
                event = self.swarm.select_next_some() => self.handle_swarm_event(event).await,
            }
        }
    }

    async fn emit(&mut self, event: NetEvent) {
        let _ = self.channels.events.send(event).await;
    }

    fn resolve(&self, address: String, expected_node: Option<NodeId>) {
        let task_messages = self.task_messages.clone();
        tokio::spawn(async move {
            let resolved = tokio::net::lookup_host(&address).await.into_iter().flatten().collect();
            let _ = task_messages.send(TaskMessage::Resolved(address, expected_node, resolved));
        });
    }

    async fn dial(
        &mut self,
        address: String,
        expected_node: Option<NodeId>,
        resolved: Vec<SocketAddr>,
    ) {
        if expected_node.is_some_and(|node| self.pairs.contains(node)) {
            return self.report_failure(address, None).await;
        }
        if self.name_failures.len() >= NAMES_MAX {
            self.name_failures.clear();
        }
        let index = match resolved.len() {
            0 | 1 => 0,
            count => *self.name_failures.entry(address.clone()).or_default() % count,
        };
        let Some(socket) = resolved.get(index) else {
            return self.report_failure(address, Some(ConnectionFailure::Unresolved)).await;
        };
        let peer = expected_node.and_then(to_peer_id);
        self.open_connection(address, to_multiaddr(*socket), peer, ConnectionPurpose::Control)
            .await;
    }

    async fn report_failure(&mut self, address: String, failure: Option<ConnectionFailure>) {
        if let Some(count) = self.name_failures.get_mut(&address).filter(|_| failure.is_some()) {
            *count = count.wrapping_add(1);
        }
        self.emit(NetEvent::DialFailed { address, failure }).await;
    }

    async fn open_connection(
        &mut self,
        address: String,
        multiaddr: Multiaddr,
        peer: Option<PeerId>,
        purpose: ConnectionPurpose,
    ) {
        // Uses a new local port, because two connections to one address cannot share the
        // listener's.
        let options = match peer {
            Some(peer) => DialOpts::peer_id(peer)
                .condition(PeerCondition::Always)
                .addresses(vec![multiaddr.clone()])
                .allocate_new_port()
                .build(),
            None => {
                DialOpts::unknown_peer_id().address(multiaddr.clone()).allocate_new_port().build()
            }
        };
        let id = options.connection_id();
        self.swarm.behaviour_mut().register_dial(id, purpose);
        self.dials.insert(id, PendingDial { address, multiaddr, purpose });
        if let Err(error) = self.swarm.dial(options) {
            self.dial_failed(id, classify(&error)).await;
        }
    }

    async fn dial_failed(&mut self, id: ConnectionId, failure: Option<ConnectionFailure>) {
        self.swarm.behaviour_mut().forget_dial(id);
        if let Some(dial) = self.dials.remove(&id) {
            self.report_failure(dial.address, failure).await;
        }
    }

    async fn handle_swarm_event(&mut self, event: SwarmEvent<OpenedStream>) {
        match event {
            SwarmEvent::Behaviour(opened) => self.handle_opened_stream(opened).await,
            SwarmEvent::ConnectionEstablished { connection_id, .. } => {
                self.start_pair_deadline(connection_id)
            }
            SwarmEvent::OutgoingConnectionError { connection_id, error, .. } => {
                self.dial_failed(connection_id, classify(&error)).await;
            }
            SwarmEvent::ConnectionClosed { connection_id, cause, .. } => {
                self.swarm.behaviour_mut().forget_connection(connection_id);
                if self.dials.contains_key(&connection_id) {
                    self.dial_failed(connection_id, Some(ConnectionFailure::Stalled)).await;
                }
                if let Some(node) = self.pairs.owner(connection_id) {
                    let reason = cause.map_or_else(|| "closed".to_owned(), |it| it.to_string());
                    self.disconnect(node, reason).await;
                }
            }
            _ => {}
        }
    }

    fn start_pair_deadline(&self, connection: ConnectionId) {
        let (task_messages, timeout) = (self.task_messages.clone(), self.open_timeout);
        tokio::spawn(async move {
            tokio::time::sleep(timeout).await;
            let _ = task_messages.send(TaskMessage::PairDeadline(connection));
        });
    }

    /// Closes a connection without a complete pair. A peer that opens only one stream, or none,
    /// would hold it forever and keep this node from dialing again.
    async fn close_if_unpaired(&mut self, connection: ConnectionId) {
        let owner = self.pairs.owner(connection);
        let pair = owner.and_then(|node| self.pairs.get_mut(node));
        if pair.is_some_and(|pair| pair.complete_since.is_some()) {
            return;
        }
        self.swarm.close_connection(connection);
        if let Some(node) = owner {
            self.disconnect(node, "its second connection did not open in time".to_owned()).await;
        }
    }

    async fn handle_opened_stream(&mut self, opened: OpenedStream) {
        let OpenedStream { peer, connection, protocol, is_outbound, stream } = opened;
        let purpose = protocol.purpose;
        let dial = self.dials.remove(&connection);
        let Some(node) = node_id_from_peer(&peer) else {
            self.swarm.close_connection(connection);
            return;
        };
        let address = dial.as_ref().map(|dial| dial.address.clone());
        match self.pairs.decide(node, is_outbound, purpose, address.clone(), Instant::now()) {
            StreamDecision::Keep => {}
            StreamDecision::Replace(old_pair) => {
                self.drop_pair(node, old_pair, "replaced by a newer one").await
            }
            StreamDecision::Reject => {
                self.swarm.close_connection(connection);
                if let Some(address) = address {
                    self.report_failure(address, None).await;
                }
                return;
            }
        }
        let Some(pair) = self.pairs.get_mut(node) else { return };
        pair.connections.insert(purpose, connection);
        pair.waiting_streams.insert(purpose, stream);
        pair.level = pair.level.max(protocol.level);
        if let Some(dial) = dial.filter(|dial| dial.purpose == ConnectionPurpose::Control) {
            self.open_connection(dial.address, dial.multiaddr, Some(peer), ConnectionPurpose::Bulk)
                .await;
        }
        self.start_if_complete(node).await;
    }

    /// Hands a pair over to its tasks once both of its streams are open.
    async fn start_if_complete(&mut self, node: NodeId) {
        let Some(pair) = self.pairs.get_mut(node) else { return };
        if pair.waiting_streams.len() < 2 {
            return;
        }
        let streams = (
            pair.waiting_streams.remove(&ConnectionPurpose::Control),
            pair.waiting_streams.remove(&ConnectionPurpose::Bulk),
        );
        let (Some(control), Some(bulk)) = streams else { return };
        pair.complete_since = Some(Instant::now());
        let (generation, address, level) = (pair.generation, pair.address.clone(), pair.level);
        let (send_queue, receiver) = SendQueue::new();
        self.send_queues().insert(node, send_queue);
        self.emit(NetEvent::Connected { node, address, level }).await;
        let (channels, task_messages, timeout) =
            (self.channels.clone(), self.task_messages.clone(), self.open_timeout);
        tokio::spawn(async move {
            let reason = stream::run(node, control, bulk, receiver, timeout, channels).await;
            let _ = task_messages.send(TaskMessage::StreamsClosed(node, generation, reason));
        });
    }

    fn send_queues(&self) -> std::sync::MutexGuard<'_, BTreeMap<NodeId, SendQueue>> {
        self.channels.send_queues.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn admit(&mut self, node: NodeId) {
        let Some(pair) = self.pairs.get_mut(node) else { return };
        for connection in pair.connections.values() {
            self.swarm.behaviour_mut().mark_proven(*connection);
        }
    }

    async fn handle_streams_closed(&mut self, node: NodeId, generation: u64, reason: String) {
        if self.pairs.get_mut(node).is_some_and(|pair| pair.generation == generation) {
            self.disconnect(node, reason).await;
        }
    }

    async fn disconnect(&mut self, node: NodeId, reason: String) {
        if let Some(pair) = self.pairs.remove(node) {
            self.drop_pair(node, pair, &reason).await;
        }
    }

    async fn drop_pair(&mut self, node: NodeId, pair: ConnectionPair, reason: &str) {
        for connection in pair.connections.values() {
            self.swarm.close_connection(*connection);
        }
        if pair.complete_since.is_some() {
            self.send_queues().remove(&node);
            let reason = reason.to_owned();
            self.emit(NetEvent::Disconnected { node, reason }).await;
        } else if let Some(address) = pair.address {
            tracing::debug!(address, reason, "the connections did not open");
            self.report_failure(address, Some(ConnectionFailure::Stalled)).await;
        }
    }
}

/// Returns how a dial has failed; `None` if its node is connected already.
fn classify(error: &DialError) -> Option<ConnectionFailure> {
    tracing::debug!(%error, "dial failed");
    let failure = match error {
        DialError::Denied { cause } if cause.downcast_ref::<ConnectedAlready>().is_some() => {
            return None;
        }
        DialError::WrongPeerId { .. } | DialError::LocalPeerId { .. } => {
            Some(ConnectionFailure::WrongNode)
        }
        DialError::Transport(attempts) => match attempts.last() {
            Some((_, TransportError::Other(error))) => transport::failure_of(error),
            _ => None,
        },
        _ => None,
    };
    Some(failure.unwrap_or(ConnectionFailure::NoAnswer))
}

fn to_peer_id(node: NodeId) -> Option<PeerId> {
    let key = ed25519::PublicKey::try_from_bytes(&node.0).ok()?;
    Some(PublicKey::from(key).to_peer_id())
}

fn to_multiaddr(address: SocketAddr) -> Multiaddr {
    Multiaddr::from(address.ip()).with(Protocol::Tcp(address.port()))
}

fn tcp_port(address: &Multiaddr) -> Option<u16> {
    address.iter().find_map(|part| match part {
        Protocol::Tcp(port) => Some(port),
        _ => None,
    })
}
