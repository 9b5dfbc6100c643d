//! Loop that drives libp2p.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::net::SocketAddr;
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

use baton_base::id::NodeId;
use futures::StreamExt as _;
use libp2p::core::transport::TransportError;
use libp2p::identity::{Keypair, PublicKey, ed25519};
use libp2p::multiaddr::{Multiaddr, Protocol};
use libp2p::swarm::dial_opts::{DialOpts, PeerCondition};
use libp2p::swarm::{ConnectionId, DialError, SwarmEvent};
use libp2p::{PeerId, Swarm};
use tokio::sync::{Semaphore, mpsc};

use super::behaviour::{Behaviour, Opened, Purpose, UNPROVEN_MAX};
use super::pairs::{Pair, Pairs, Verdict};
use super::stream::{self, Outlet};
use super::{
    BulkEvent, CONNECTED_ALREADY, NetConfig, NetError, NetEvent, Order, Outlets, transport,
};
use baton_host::connection::{node_of, node_of_peer};
use baton_host::quota::Places;

/// Idle timeout of a connection. It never expires, because gossip uses each connection every few seconds.
const IDLE_MAX: Duration = Duration::from_secs(24 * 3600);

/// Timeout for binding a listen address.
const LISTEN_WITHIN: Duration = Duration::from_secs(5);

/// Time for which a port may still be in use. A program that a killed daemon was just starting has a copy of its sockets.
const PORT_FREE_WITHIN: Duration = Duration::from_secs(2);

/// Channels on which the loop and the readers of all streams report events.
#[derive(Clone)]
pub(super) struct Told {
    pub(super) events: mpsc::Sender<NetEvent>,
    /// Bytes of control frames that may still be queued.
    pub(super) event_room: Arc<Semaphore>,
    pub(super) bulk: mpsc::Sender<BulkEvent>,
    /// Bytes of chunks that may still be queued.
    pub(super) bulk_room: Arc<Semaphore>,
    pub(super) outlets: Outlets,
}

/// Dial that is under way.
struct Dial {
    address: String,
    multiaddr: Multiaddr,
    purpose: Purpose,
    begun: Instant,
}

/// Message to the loop from a task that it has started.
enum Note {
    /// The time in which a connection has to become part of a pair is over.
    Due(ConnectionId),
    Resolved(String, Option<NodeId>, Result<SocketAddr, String>),
    Ended(NodeId, u64, String),
}

struct Task {
    swarm: Swarm<Behaviour>,
    /// Slots for connections from outside that are being set up.
    places: Places,
    pairs: Pairs,
    dials: BTreeMap<ConnectionId, Dial>,
    told: Told,
    notes: mpsc::UnboundedSender<Note>,
    open_within: Duration,
}

/// Binds the addresses and starts the loop.
pub(super) async fn start(
    config: &NetConfig,
    orders: mpsc::UnboundedReceiver<Order>,
    told: Told,
) -> Result<Vec<SocketAddr>, NetError> {
    let places = Places::new(UNPROVEN_MAX);
    let (mut swarm, me) = swarm(config, places.clone())?;
    let mut bound = Vec::new();
    for address in &config.listen {
        let port = listen(&mut swarm, *address).await?;
        bound.push(SocketAddr::new(address.ip(), port));
    }
    // Two messages for each connection and one for each dial. libp2p and the peer limit the number of both.
    let (notes, noted) = mpsc::unbounded_channel();
    let (pairs, dials, open_within) = (Pairs::new(me), BTreeMap::new(), config.open_within);
    let task = Task { swarm, places, pairs, dials, told, notes, open_within };
    tokio::spawn(task.run(orders, noted));
    Ok(bound)
}

/// Returns libp2p, set up for the node with the key of `config`, and the id of that node.
fn swarm(config: &NetConfig, places: Places) -> Result<(Swarm<Behaviour>, NodeId), NetError> {
    let setup = |error: &dyn std::fmt::Display| NetError::Setup(error.to_string());
    let mut seed = config.key_seed;
    let secret = ed25519::SecretKey::try_from_bytes(&mut seed).map_err(|it| setup(&it))?;
    let key = Keypair::from(ed25519::Keypair::from(secret));
    let me = node_of(&key.public()).ok_or_else(|| NetError::Setup("not an Ed25519 key".into()))?;
    let transport = transport::build(&key, config.open_within, places).map_err(|it| setup(&it))?;
    let swarm_config =
        libp2p::swarm::Config::with_tokio_executor().with_idle_connection_timeout(IDLE_MAX);
    let peer = key.public().to_peer_id();
    Ok((Swarm::new(transport, Behaviour::default(), peer, swarm_config), me))
}

/// Listens on `address` and returns the port. libp2p reports the addresses of all interfaces in any order, so
/// they do not tell which one other machines can reach.
async fn listen(swarm: &mut Swarm<Behaviour>, address: SocketAddr) -> Result<u16, NetError> {
    let refused = |reason: String| NetError::Listen { address, reason };
    // libp2p would share a port with another process, so this checks first whether one uses it.
    let begun = Instant::now();
    while let Err(error) = std::net::TcpListener::bind(address) {
        if error.kind() != std::io::ErrorKind::AddrInUse || begun.elapsed() > PORT_FREE_WITHIN {
            return Err(refused(error.to_string()));
        }
        tokio::time::sleep(PORT_FREE_WITHIN / 20).await;
    }
    let listener = swarm.listen_on(multiaddr_of(address)).map_err(|it| refused(it.to_string()))?;
    let bound = async {
        loop {
            match swarm.select_next_some().await {
                SwarmEvent::NewListenAddr { listener_id, address } if listener_id == listener => {
                    return port_of(&address).ok_or_else(|| "no TCP address".to_owned());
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
    let bound = tokio::time::timeout(LISTEN_WITHIN, bound).await;
    bound.map_err(|_| refused("no answer from the system".to_owned()))?.map_err(refused)
}

impl Task {
    async fn run(
        mut self,
        mut orders: mpsc::UnboundedReceiver<Order>,
        mut noted: mpsc::UnboundedReceiver<Note>,
    ) {
        loop {
            tokio::select! {
                order = orders.recv() => match order {
                    Some(Order::Dial(address, expect)) => self.resolve(address, expect),
                    Some(Order::Disconnect(node, reason)) => self.disconnect(node, reason).await,
                    Some(Order::Admit(node)) => self.admit(node),
                    Some(Order::Reserve(members, sources)) => {
                        self.places.reserve(sources.clone());
                        self.swarm.behaviour_mut().reserve(members, sources);
                    }
                    Some(Order::Shutdown) | None => return,
                },
                Some(note) = noted.recv() => match note {
                    Note::Resolved(address, expect, found) => self.dial(address, expect, found).await,
                    Note::Due(connection) => self.due(connection).await,
                    Note::Ended(node, generation, reason) => self.ended(node, generation, reason).await,
                },
                event = self.swarm.select_next_some() => self.take(event).await,
            }
        }
    }

    async fn tell(&mut self, event: NetEvent) {
        let _ = self.told.events.send(event).await;
    }

    fn resolve(&self, address: String, expect: Option<NodeId>) {
        let notes = self.notes.clone();
        tokio::spawn(async move {
            let found = match tokio::net::lookup_host(&address).await {
                Ok(mut all) => all.next().ok_or_else(|| "no such host".to_owned()),
                Err(error) => Err(error.to_string()),
            };
            let _ = notes.send(Note::Resolved(address, expect, found));
        });
    }

    async fn dial(
        &mut self,
        address: String,
        expect: Option<NodeId>,
        found: Result<SocketAddr, String>,
    ) {
        let connected = expect.is_some_and(|node| self.pairs.contains(node));
        let found = if connected { Err(CONNECTED_ALREADY.to_owned()) } else { found };
        match found {
            Err(reason) => self.tell(NetEvent::DialFailed { address, reason }).await,
            Ok(socket) => {
                let peer = expect.and_then(peer_of);
                self.open(address, multiaddr_of(socket), peer, Purpose::Control).await;
            }
        }
    }

    async fn open(
        &mut self,
        address: String,
        multiaddr: Multiaddr,
        peer: Option<PeerId>,
        purpose: Purpose,
    ) {
        // Uses a new local port, because two connections to one address cannot share the listener's.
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
        self.swarm.behaviour_mut().expect(id, purpose);
        self.dials.insert(id, Dial { address, multiaddr, purpose, begun: Instant::now() });
        if let Err(error) = self.swarm.dial(options) {
            self.dial_failed(id, cause(&error)).await;
        }
    }

    async fn dial_failed(&mut self, id: ConnectionId, reason: String) {
        self.swarm.behaviour_mut().forget(id);
        if let Some(dial) = self.dials.remove(&id) {
            let in_time = dial.begun.elapsed() < self.open_within;
            let reason = if in_time { reason } else { "timed out".to_owned() };
            tracing::debug!(address = dial.address, purpose = ?dial.purpose, reason, "dial failed");
            self.tell(NetEvent::DialFailed { address: dial.address, reason }).await;
        }
    }

    async fn take(&mut self, event: SwarmEvent<Opened>) {
        match event {
            SwarmEvent::Behaviour(opened) => self.opened(opened).await,
            SwarmEvent::ConnectionEstablished { connection_id, .. } => {
                self.await_pair(connection_id)
            }
            SwarmEvent::OutgoingConnectionError { connection_id, error, .. } => {
                self.dial_failed(connection_id, cause(&error)).await;
            }
            SwarmEvent::ConnectionClosed { connection_id, cause, .. } => {
                self.swarm.behaviour_mut().closed(connection_id);
                if self.dials.contains_key(&connection_id) {
                    self.dial_failed(connection_id, "closed by the other end".to_owned()).await;
                }
                if let Some(node) = self.pairs.owner(connection_id) {
                    let reason = cause.map_or_else(|| "closed".to_owned(), |it| it.to_string());
                    self.disconnect(node, reason).await;
                }
            }
            _ => {}
        }
    }

    fn await_pair(&self, connection: ConnectionId) {
        let (notes, within) = (self.notes.clone(), self.open_within);
        tokio::spawn(async move {
            tokio::time::sleep(within).await;
            let _ = notes.send(Note::Due(connection));
        });
    }

    /// Closes a connection without a complete pair. A peer that opens only one stream, or none, would hold it
    /// forever and keep this node from dialing again.
    async fn due(&mut self, connection: ConnectionId) {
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

    async fn opened(&mut self, opened: Opened) {
        let Opened { peer, connection, protocol, outbound, stream } = opened;
        let purpose = protocol.purpose;
        let dial = self.dials.remove(&connection);
        let Some(node) = node_of_peer(&peer) else {
            self.swarm.close_connection(connection);
            return;
        };
        let address = dial.as_ref().map(|dial| dial.address.clone());
        match self.pairs.decide(node, outbound, purpose, address.clone(), Instant::now()) {
            Verdict::Keep => {}
            Verdict::Replace(old) => self.drop_pair(node, old, "replaced by a newer one").await,
            Verdict::Refuse => {
                self.swarm.close_connection(connection);
                if let Some(address) = address {
                    let reason = CONNECTED_ALREADY.to_owned();
                    self.tell(NetEvent::DialFailed { address, reason }).await;
                }
                return;
            }
        }
        let Some(pair) = self.pairs.get_mut(node) else { return };
        pair.connections.insert(purpose, connection);
        pair.waiting.insert(purpose, stream);
        pair.level = pair.level.max(protocol.level);
        if let Some(dial) = dial.filter(|dial| dial.purpose == Purpose::Control) {
            self.open(dial.address, dial.multiaddr, Some(peer), Purpose::Bulk).await;
        }
        self.complete(node).await;
    }

    /// Hands a pair over to its tasks once both of its streams are open.
    async fn complete(&mut self, node: NodeId) {
        let Some(pair) = self.pairs.get_mut(node) else { return };
        if pair.waiting.len() < 2 {
            return;
        }
        let streams = (pair.waiting.remove(&Purpose::Control), pair.waiting.remove(&Purpose::Bulk));
        let (Some(control), Some(bulk)) = streams else { return };
        pair.complete_since = Some(Instant::now());
        let (generation, address, level) = (pair.generation, pair.address.clone(), pair.level);
        let (outlet, inlet) = Outlet::new();
        self.outlets().insert(node, outlet);
        self.tell(NetEvent::Connected { node, address, level }).await;
        let (told, notes, within) = (self.told.clone(), self.notes.clone(), self.open_within);
        tokio::spawn(async move {
            let reason = stream::run(node, control, bulk, inlet, within, told).await;
            let _ = notes.send(Note::Ended(node, generation, reason));
        });
    }

    fn outlets(&self) -> std::sync::MutexGuard<'_, BTreeMap<NodeId, Outlet>> {
        self.told.outlets.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn admit(&mut self, node: NodeId) {
        let Some(pair) = self.pairs.get_mut(node) else { return };
        for connection in pair.connections.values() {
            self.swarm.behaviour_mut().proved(*connection);
        }
    }

    async fn ended(&mut self, node: NodeId, generation: u64, reason: String) {
        if self.pairs.get_mut(node).is_some_and(|pair| pair.generation == generation) {
            self.disconnect(node, reason).await;
        }
    }

    async fn disconnect(&mut self, node: NodeId, reason: String) {
        if let Some(pair) = self.pairs.remove(node) {
            self.drop_pair(node, pair, &reason).await;
        }
    }

    async fn drop_pair(&mut self, node: NodeId, pair: Pair, reason: &str) {
        for connection in pair.connections.values() {
            self.swarm.close_connection(*connection);
        }
        if pair.complete_since.is_some() {
            self.outlets().remove(&node);
            let reason = reason.to_owned();
            self.tell(NetEvent::Disconnected { node, reason }).await;
        } else if let Some(address) = pair.address {
            let reason = reason.to_owned();
            self.tell(NetEvent::DialFailed { address, reason }).await;
        }
    }
}

/// Describes why a dial failed, for people: "connection refused".
fn cause(error: &DialError) -> String {
    let text = match error {
        DialError::WrongPeerId { .. } => "another node answers there".to_owned(),
        DialError::Denied { cause } => {
            cause.source().map_or_else(|| cause.to_string(), ToString::to_string)
        }
        DialError::Transport(tried) => match tried.last() {
            Some((_, TransportError::Other(error))) => error.to_string(),
            _ => error.to_string(),
        },
        _ => error.to_string(),
    };
    let text = text.split(" (os error").next().unwrap_or_default();
    let (first, rest) = text.split_at(text.chars().next().map_or(0, char::len_utf8));
    first.to_lowercase() + rest
}

fn peer_of(node: NodeId) -> Option<PeerId> {
    let key = ed25519::PublicKey::try_from_bytes(&node.0).ok()?;
    Some(PublicKey::from(key).to_peer_id())
}

fn multiaddr_of(address: SocketAddr) -> Multiaddr {
    Multiaddr::from(address.ip()).with(Protocol::Tcp(address.port()))
}

fn port_of(address: &Multiaddr) -> Option<u16> {
    address.iter().find_map(|part| match part {
        Protocol::Tcp(port) => Some(port),
        _ => None,
    })
}
