//! Purpose of each connection, as a behavior of libp2p.
//!
//! The dialer opens one stream on each connection. The stream's protocol tells the listener whether the
//! connection is for control or for bulk data.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::convert::Infallible;
use std::future::{Ready, ready};
use std::task::{Context, Poll};

use baton_base::level::Level;
use libp2p::PeerId;
use libp2p::connection_limits::{self, ConnectionLimits};
use libp2p::core::transport::PortUse;
use libp2p::core::upgrade::{InboundUpgrade, OutboundUpgrade, UpgradeInfo};
use libp2p::core::{Endpoint, Multiaddr};
use libp2p::swarm::handler::ConnectionEvent;
use libp2p::swarm::{
    ConnectionDenied, ConnectionHandler, ConnectionHandlerEvent, ConnectionId, FromSwarm,
    NetworkBehaviour, Stream, SubstreamProtocol, THandler, THandlerInEvent, THandlerOutEvent,
    ToSwarm,
};

use super::transport::ip_of;
use baton_host::quota::{Quota, Source};

/// Purpose of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Purpose {
    Control,
    Bulk,
}

const BULK: &str = "/baton/bulk/1";

/// Protocol of a stream. That of a control stream names a level, so that both ends learn the highest one that they have in common.
#[derive(Clone, Debug)]
pub(super) struct Protocol {
    name: String,
    pub(super) purpose: Purpose,
    pub(super) level: Level,
}

impl Purpose {
    /// Returns the protocols for this purpose, the preferred one first.
    fn protocols(self) -> Vec<Protocol> {
        let protocol = |name, level| Protocol { name, purpose: self, level };
        let control = |level: Level| protocol(format!("/baton/control/{}", level.version()), level);
        match self {
            Self::Control => Level::HIGHEST.and_lower().map(control).collect(),
            Self::Bulk => vec![protocol(BULK.to_owned(), Level::LOWEST)],
        }
    }
}

impl AsRef<str> for Protocol {
    fn as_ref(&self) -> &str {
        &self.name
    }
}

/// Opened stream of a connection.
#[derive(Debug)]
pub(super) struct Opened {
    pub(super) peer: PeerId,
    pub(super) connection: ConnectionId,
    pub(super) protocol: Protocol,
    pub(super) outbound: bool,
    pub(super) stream: Stream,
}

/// Limit for connections from outside that are being set up, and separately for those whose peers have not
/// proved their membership yet: two from each of the 64 nodes of the largest full mesh.
pub(super) const UNPROVEN_MAX: usize = 128;

/// Limit for connections from outside, besides those of the members: those that are not proved yet, and those of nodes
/// that the roster does not have yet.
const INCOMING_MAX: usize = 512 + UNPROVEN_MAX;

/// Limit for connections with one node: two pairs, one of which is about to close, and as many again.
const PER_PEER_MAX: u32 = 8;

pub(super) struct Behaviour {
    limits: connection_limits::Behaviour,
    /// Connections from outside whose peers have not proved their membership.
    unproven: Quota<ConnectionId, PeerId>,
    dialed: BTreeMap<ConnectionId, Purpose>,
    /// Control connections that this node has dialed.
    controls: BTreeMap<ConnectionId, PeerId>,
    opened: VecDeque<Opened>,
    refused: VecDeque<(PeerId, ConnectionId)>,
    waker: Option<std::task::Waker>,
}

/// Returns the limits in a mesh of so many members. Each of them has two connections to the leader.
fn limits(members: usize) -> ConnectionLimits {
    ConnectionLimits::default()
        .with_max_established_incoming(u32::try_from(INCOMING_MAX + 2 * members).ok())
        .with_max_established_per_peer(Some(PER_PEER_MAX))
}

impl Default for Behaviour {
    fn default() -> Self {
        Self {
            limits: connection_limits::Behaviour::new(limits(0)),
            unproven: Quota::new(UNPROVEN_MAX),
            dialed: BTreeMap::new(),
            controls: BTreeMap::new(),
            opened: VecDeque::new(),
            refused: VecDeque::new(),
            waker: None,
        }
    }
}

impl Behaviour {
    /// Records the purpose of a dial.
    pub(super) fn expect(&mut self, connection: ConnectionId, purpose: Purpose) {
        self.dialed.insert(connection, purpose);
    }

    /// Records that the peer of a connection has proved its membership.
    pub(super) fn proved(&mut self, connection: ConnectionId) {
        self.unproven.leave(connection);
    }

    /// Makes room for the connections of the members, and gives their sources places of their own: see [`Quota::reserve`].
    pub(super) fn reserve(&mut self, members: usize, sources: BTreeSet<Source>) {
        *self.limits.limits_mut() = limits(members);
        self.unproven.reserve(sources);
    }

    /// Forgets a closed connection.
    pub(super) fn closed(&mut self, connection: ConnectionId) {
        self.controls.remove(&connection);
    }

    /// Forgets a failed dial.
    pub(super) fn forget(&mut self, connection: ConnectionId) {
        self.dialed.remove(&connection);
    }
}

impl NetworkBehaviour for Behaviour {
    type ConnectionHandler = Handler;
    type ToSwarm = Opened;

    fn handle_pending_inbound_connection(
        &mut self,
        connection: ConnectionId,
        here: &Multiaddr,
        there: &Multiaddr,
    ) -> Result<(), ConnectionDenied> {
        self.limits.handle_pending_inbound_connection(connection, here, there)
    }

    fn handle_established_inbound_connection(
        &mut self,
        connection: ConnectionId,
        peer: PeerId,
        here: &Multiaddr,
        there: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        self.limits.handle_established_inbound_connection(connection, peer, here, there)?;
        if let Some((displaced, peer)) = self.unproven.enter(connection, ip_of(there).into(), peer)
        {
            self.refused.push_back((peer, displaced));
        }
        Ok(Handler { ask_for: None, opened: None, failed: false })
    }

    fn handle_established_outbound_connection(
        &mut self,
        connection: ConnectionId,
        peer: PeerId,
        there: &Multiaddr,
        role: Endpoint,
        port: PortUse,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        self.limits.handle_established_outbound_connection(connection, peer, there, role, port)?;
        let ask_for = self.dialed.remove(&connection);
        if ask_for == Some(Purpose::Control) {
            // This is another address of a node that is already connected. The other end would take a second
            // pair of connections as a replacement for the first, and close the first.
            if self.controls.values().any(|connected| *connected == peer) {
                return Err(ConnectionDenied::new(super::CONNECTED_ALREADY));
            }
            self.controls.insert(connection, peer);
        }
        Ok(Handler { ask_for, opened: None, failed: false })
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        if let FromSwarm::ConnectionClosed(closed) = &event {
            self.unproven.leave(closed.connection_id);
        }
        self.limits.on_swarm_event(event);
    }

    fn on_connection_handler_event(
        &mut self,
        peer: PeerId,
        connection: ConnectionId,
        event: THandlerOutEvent<Self>,
    ) {
        match event {
            Some((protocol, outbound, stream)) => {
                self.opened.push_back(Opened { peer, connection, protocol, outbound, stream });
            }
            None => self.refused.push_back((peer, connection)),
        }
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    fn poll(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<ToSwarm<Self::ToSwarm, THandlerInEvent<Self>>> {
        if let Some(opened) = self.opened.pop_front() {
            return Poll::Ready(ToSwarm::GenerateEvent(opened));
        }
        if let Some((peer_id, connection)) = self.refused.pop_front() {
            let connection = libp2p::swarm::CloseConnection::One(connection);
            return Poll::Ready(ToSwarm::CloseConnection { peer_id, connection });
        }
        self.waker = Some(context.waker().clone());
        Poll::Pending
    }
}

/// Handler of one connection: opens the stream, or waits for the other end's.
pub(super) struct Handler {
    ask_for: Option<Purpose>,
    opened: Option<(Protocol, bool, Stream)>,
    failed: bool,
}

impl ConnectionHandler for Handler {
    type FromBehaviour = Infallible;
    type ToBehaviour = Option<(Protocol, bool, Stream)>;
    type InboundProtocol = Offer;
    type OutboundProtocol = Offer;
    type InboundOpenInfo = ();
    type OutboundOpenInfo = ();

    fn listen_protocol(&self) -> SubstreamProtocol<Offer, ()> {
        SubstreamProtocol::new(Offer(None), ())
    }

    fn connection_keep_alive(&self) -> bool {
        true
    }

    fn poll(
        &mut self,
        _: &mut Context<'_>,
    ) -> Poll<ConnectionHandlerEvent<Offer, (), Self::ToBehaviour>> {
        if let Some(purpose) = self.ask_for.take() {
            let protocol = SubstreamProtocol::new(Offer(Some(purpose)), ());
            return Poll::Ready(ConnectionHandlerEvent::OutboundSubstreamRequest { protocol });
        }
        if let Some(opened) = self.opened.take() {
            return Poll::Ready(ConnectionHandlerEvent::NotifyBehaviour(Some(opened)));
        }
        if core::mem::take(&mut self.failed) {
            return Poll::Ready(ConnectionHandlerEvent::NotifyBehaviour(None));
        }
        Poll::Pending
    }

    fn on_behaviour_event(&mut self, event: Infallible) {
        match event {}
    }

    fn on_connection_event(&mut self, event: ConnectionEvent<'_, Offer, Offer, (), ()>) {
        match event {
            ConnectionEvent::FullyNegotiatedInbound(opened) => {
                let (protocol, stream) = opened.protocol;
                self.opened = Some((protocol, false, stream));
            }
            ConnectionEvent::FullyNegotiatedOutbound(opened) => {
                let (protocol, stream) = opened.protocol;
                self.opened = Some((protocol, true, stream));
            }
            ConnectionEvent::DialUpgradeError(_) | ConnectionEvent::ListenUpgradeError(_) => {
                self.failed = true;
            }
            _ => {}
        }
    }
}

/// Protocols that are offered for a stream: those of one purpose by a dialer, all by a listener.
#[derive(Clone, Copy, Debug)]
pub(super) struct Offer(Option<Purpose>);

impl UpgradeInfo for Offer {
    type Info = Protocol;
    type InfoIter = Vec<Protocol>;

    fn protocol_info(&self) -> Self::InfoIter {
        match self.0 {
            Some(purpose) => purpose.protocols(),
            None => [Purpose::Control, Purpose::Bulk].map(Purpose::protocols).concat(),
        }
    }
}

impl InboundUpgrade<Stream> for Offer {
    type Output = (Protocol, Stream);
    type Error = Infallible;
    type Future = Ready<Result<Self::Output, Infallible>>;

    fn upgrade_inbound(self, stream: Stream, protocol: Protocol) -> Self::Future {
        ready(Ok((protocol, stream)))
    }
}

impl OutboundUpgrade<Stream> for Offer {
    type Output = (Protocol, Stream);
    type Error = Infallible;
    type Future = Ready<Result<Self::Output, Infallible>>;

    fn upgrade_outbound(self, stream: Stream, protocol: Protocol) -> Self::Future {
        ready(Ok((protocol, stream)))
    }
}
