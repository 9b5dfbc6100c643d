//! The libp2p `NetworkBehaviour` that assigns each connection its purpose, and limits the number of
//! connections.
//!
//! The dialer opens one stream on each connection. The stream's protocol tells the listener whether
//! the connection is for control frames or for bulk data.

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

use super::transport::ip_address;
use baton_host::connection_limit::{ConnectionQuota, ConnectionSource};

#[derive(Debug, thiserror::Error)]
#[error("connected already")]
pub(super) struct ConnectedAlready;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ConnectionPurpose {
    Control,
    Bulk,
}

const BULK_PROTOCOL: &str = "/baton/bulk/1";

/// The protocol name of a control stream includes a level (baton's protocol version), so
/// negotiation tells both ends the highest level that they share.
#[derive(Clone, Debug)]
pub(super) struct WireProtocol {
    name: String,
    pub(super) purpose: ConnectionPurpose,
    pub(super) level: Level,
}

impl ConnectionPurpose {
    /// Returns the protocols for this purpose, the preferred one first.
    fn protocols(self) -> Vec<WireProtocol> {
        let protocol = |name, level| WireProtocol { name, purpose: self, level };
        let control = |level: Level| protocol(format!("/baton/control/{}", level.version()), level);
        match self {
            Self::Control => Level::HIGHEST.and_lower().map(control).collect(),
            Self::Bulk => vec![protocol(BULK_PROTOCOL.to_owned(), Level::LOWEST)],
        }
    }
}

impl AsRef<str> for WireProtocol {
    fn as_ref(&self) -> &str {
        &self.name
    }
}

#[derive(Debug)]
pub(super) struct OpenedStream {
    pub(super) peer: PeerId,
    pub(super) connection: ConnectionId,
    pub(super) protocol: WireProtocol,
    pub(super) is_outbound: bool,
    pub(super) stream: Stream,
}

/// Limit for incoming connections that are being set up, and separately for those whose peers have
/// not proved their membership yet. It allows two from each of the 64 nodes of the largest fully
/// connected mesh.
pub(super) const UNPROVEN_MAX: usize = 128;

/// Limit for incoming connections on top of the members' own: unproven ones, and those of nodes
/// that are not in the list of members yet.
const INCOMING_MAX: usize = 512 + UNPROVEN_MAX;

/// Limit for connections with one peer: twice the four that exist while one pair replaces another.
const PER_PEER_MAX: u32 = 8;

pub(super) struct Behaviour {
    limits: connection_limits::Behaviour,
    /// Incoming connections whose peers have not proved their membership.
    unproven_connections: ConnectionQuota<ConnectionId, PeerId>,
    dial_purposes: BTreeMap<ConnectionId, ConnectionPurpose>,
    /// Control connections that this node has dialed.
    dialed_control_connections: BTreeMap<ConnectionId, PeerId>,
    opened_streams: VecDeque<OpenedStream>,
    connections_to_close: VecDeque<(PeerId, ConnectionId)>,
    waker: Option<std::task::Waker>,
}

/// Returns the limits for a mesh with this many members, each of which has two connections to the
/// leader.
fn limits(members: usize) -> ConnectionLimits {
    ConnectionLimits::default()
        .with_max_established_incoming(u32::try_from(INCOMING_MAX + 2 * members).ok())
        .with_max_established_per_peer(Some(PER_PEER_MAX))
}

impl Default for Behaviour {
    fn default() -> Self {
        Self {
            limits: connection_limits::Behaviour::new(limits(0)),
            unproven_connections: ConnectionQuota::new(UNPROVEN_MAX),
            dial_purposes: BTreeMap::new(),
            dialed_control_connections: BTreeMap::new(),
            opened_streams: VecDeque::new(),
            connections_to_close: VecDeque::new(),
            waker: None,
        }
    }
}

impl Behaviour {
    /// Records the purpose of a dial.
    pub(super) fn register_dial(&mut self, connection: ConnectionId, purpose: ConnectionPurpose) {
        self.dial_purposes.insert(connection, purpose);
    }

    /// Records that the peer of a connection has proved its membership.
    pub(super) fn mark_proven(&mut self, connection: ConnectionId) {
        self.unproven_connections.remove(connection);
    }

    /// Raises the connection limit for the members, and reserves slots for their addresses: see
    /// [`ConnectionQuota::reserve`].
    pub(super) fn reserve(&mut self, members: usize, sources: BTreeSet<ConnectionSource>) {
        *self.limits.limits_mut() = limits(members);
        self.unproven_connections.reserve(sources);
    }

    pub(super) fn forget_connection(&mut self, connection: ConnectionId) {
        self.dialed_control_connections.remove(&connection);
    }

    pub(super) fn forget_dial(&mut self, connection: ConnectionId) {
        self.dial_purposes.remove(&connection);
    }
}

impl NetworkBehaviour for Behaviour {
    type ConnectionHandler = Handler;
    type ToSwarm = OpenedStream;

    fn handle_pending_inbound_connection(
        &mut self,
        connection: ConnectionId,
        local_address: &Multiaddr,
        remote_address: &Multiaddr,
    ) -> Result<(), ConnectionDenied> {
        self.limits.handle_pending_inbound_connection(connection, local_address, remote_address)
    }

    fn handle_established_inbound_connection(
        &mut self,
        connection: ConnectionId,
        peer: PeerId,
        local_address: &Multiaddr,
        remote_address: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        self.limits.handle_established_inbound_connection(
            connection,
            peer,
            local_address,
            remote_address,
        )?;
        if let Some((evicted_connection, peer)) =
            self.unproven_connections.insert(connection, ip_address(remote_address).into(), peer)
        {
            self.connections_to_close.push_back((peer, evicted_connection));
        }
        Ok(Handler { purpose_to_open: None, opened_stream: None, has_failed: false })
    }

    fn handle_established_outbound_connection(
        &mut self,
        connection: ConnectionId,
        peer: PeerId,
        remote_address: &Multiaddr,
        role: Endpoint,
        port: PortUse,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        self.limits.handle_established_outbound_connection(
            connection,
            peer,
            remote_address,
            role,
            port,
        )?;
        let purpose_to_open = self.dial_purposes.remove(&connection);
        if purpose_to_open == Some(ConnectionPurpose::Control) {
            // This is another address of a node that is already connected. The other end would take
            // a second pair of connections as a replacement for the first, and close the first.
            if self.dialed_control_connections.values().any(|connected| *connected == peer) {
                return Err(ConnectionDenied::new(ConnectedAlready));
            }
            self.dialed_control_connections.insert(connection, peer);
        }
        Ok(Handler { purpose_to_open, opened_stream: None, has_failed: false })
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        if let FromSwarm::ConnectionClosed(closed) = &event {
            self.unproven_connections.remove(closed.connection_id);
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
            Some((protocol, is_outbound, stream)) => {
                self.opened_streams.push_back(OpenedStream {
                    peer,
                    connection,
                    protocol,
                    is_outbound,
                    stream,
                });
            }
            None => self.connections_to_close.push_back((peer, connection)),
        }
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    fn poll(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<ToSwarm<Self::ToSwarm, THandlerInEvent<Self>>> {
        if let Some(opened) = self.opened_streams.pop_front() {
            return Poll::Ready(ToSwarm::GenerateEvent(opened));
        }
        if let Some((peer_id, connection)) = self.connections_to_close.pop_front() {
            let connection = libp2p::swarm::CloseConnection::One(connection);
            return Poll::Ready(ToSwarm::CloseConnection { peer_id, connection });
        }
        self.waker = Some(context.waker().clone());
        Poll::Pending
    }
}

/// Handles one connection: opens its stream, or waits for the peer to open it.
pub(super) struct Handler {
    purpose_to_open: Option<ConnectionPurpose>,
    /// The negotiated protocol, whether this node opened the stream, and the stream.
    opened_stream: Option<(WireProtocol, bool, Stream)>,
    has_failed: bool,
}

impl ConnectionHandler for Handler {
    type FromBehaviour = Infallible;
    /// The opened stream, or `None` if the negotiation failed.
    type ToBehaviour = Option<(WireProtocol, bool, Stream)>;
    type InboundProtocol = ProtocolOffer;
    type OutboundProtocol = ProtocolOffer;
    type InboundOpenInfo = ();
    type OutboundOpenInfo = ();

    fn listen_protocol(&self) -> SubstreamProtocol<ProtocolOffer, ()> {
        SubstreamProtocol::new(ProtocolOffer(None), ())
    }

    fn connection_keep_alive(&self) -> bool {
        true
    }

    fn poll(
        &mut self,
        _: &mut Context<'_>,
    ) -> Poll<ConnectionHandlerEvent<ProtocolOffer, (), Self::ToBehaviour>> {
        if let Some(purpose) = self.purpose_to_open.take() {
            let protocol = SubstreamProtocol::new(ProtocolOffer(Some(purpose)), ());
            return Poll::Ready(ConnectionHandlerEvent::OutboundSubstreamRequest { protocol });
        }
        if let Some(opened) = self.opened_stream.take() {
            return Poll::Ready(ConnectionHandlerEvent::NotifyBehaviour(Some(opened)));
        }
        if core::mem::take(&mut self.has_failed) {
            return Poll::Ready(ConnectionHandlerEvent::NotifyBehaviour(None));
        }
        Poll::Pending
    }

    fn on_behaviour_event(&mut self, event: Infallible) {
        match event {}
    }

    fn on_connection_event(
        &mut self,
        event: ConnectionEvent<'_, ProtocolOffer, ProtocolOffer, (), ()>,
    ) {
        match event {
            ConnectionEvent::FullyNegotiatedInbound(opened) => {
                let (protocol, stream) = opened.protocol;
                self.opened_stream = Some((protocol, false, stream));
            }
            ConnectionEvent::FullyNegotiatedOutbound(opened) => {
                let (protocol, stream) = opened.protocol;
                self.opened_stream = Some((protocol, true, stream));
            }
            ConnectionEvent::DialUpgradeError(_) | ConnectionEvent::ListenUpgradeError(_) => {
                self.has_failed = true;
            }
            _ => {}
        }
    }
}

/// Protocols offered for a stream. A dialer offers those of one purpose, and a listener (`None`)
/// offers all.
#[derive(Clone, Copy, Debug)]
pub(super) struct ProtocolOffer(Option<ConnectionPurpose>);

impl UpgradeInfo for ProtocolOffer {
    type Info = WireProtocol;
    type InfoIter = Vec<WireProtocol>;

    fn protocol_info(&self) -> Self::InfoIter {
        match self.0 {
            Some(purpose) => purpose.protocols(),
            None => [ConnectionPurpose::Control, ConnectionPurpose::Bulk]
                .map(ConnectionPurpose::protocols)
                .concat(),
        }
    }
}

impl InboundUpgrade<Stream> for ProtocolOffer {
    type Output = (WireProtocol, Stream);
    type Error = Infallible;
    type Future = Ready<Result<Self::Output, Infallible>>;

    fn upgrade_inbound(self, stream: Stream, protocol: WireProtocol) -> Self::Future {
        ready(Ok((protocol, stream)))
    }
}

impl OutboundUpgrade<Stream> for ProtocolOffer {
    type Output = (WireProtocol, Stream);
    type Error = Infallible;
    type Future = Ready<Result<Self::Output, Infallible>>;

    fn upgrade_outbound(self, stream: Stream, protocol: WireProtocol) -> Self::Future {
        ready(Ok((protocol, stream)))
    }
}
