//! Sets up a connection: TCP, then TLS, with a timeout and a limit on concurrent incoming
//! handshakes.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use libp2p::core::Transport;
use libp2p::core::muxing::StreamMuxerBox;
use libp2p::core::transport::timeout::{TransportTimeout, TransportTimeoutError};
use libp2p::core::transport::{
    Boxed, DialOpts, ListenerId, TransportError, TransportEvent as Event,
};
use libp2p::identity::Keypair;
use libp2p::multiaddr::{Multiaddr, Protocol};
use libp2p::tcp::tokio::TcpStream;
use libp2p::{PeerId, tcp};

use super::single_stream::SingleStreamMuxer;
use super::socket;
use super::tls::Tls;
use baton_host::connection::{connect_failure, set_options};
use baton_host::connection_limit::ConnectionLimiter;
use baton_mesh::diagnosis::ConnectionFailure;

/// An authenticated peer and its connection.
type Connection = (PeerId, StreamMuxerBox);

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct SetupError(ConnectionFailure);

/// Returns the failure that an error of the transport stands for.
pub(super) fn failure_of(error: &io::Error) -> Option<ConnectionFailure> {
    // Each boxing of a transport wraps its errors once more.
    let inner = error.get_ref()?;
    match inner.downcast_ref() {
        Some(SetupError(failure)) => Some(*failure),
        None => failure_of(inner.downcast_ref()?),
    }
}

/// Builds the transport for the node with `key`. The connect and the handshake each get `timeout`.
/// Until its handshake ends, an incoming connection occupies one of the handshake slots.
pub(super) fn build(
    key: &Keypair,
    timeout: Duration,
    handshake_slots: ConnectionLimiter,
) -> io::Result<Boxed<Connection>> {
    let tls = Tls::new(key)?;
    let transport = TransportTimeout::new(tcp::tokio::Transport::default(), timeout)
        .map_err(|error| match error {
            TransportTimeoutError::Other(error) => SetupError(connect_failure(&error)),
            _ => SetupError(ConnectionFailure::NoAnswer),
        })
        .and_then(move |stream, endpoint| async move {
            match tokio::time::timeout(timeout, set_up(stream, endpoint.is_dialer(), tls)).await {
                Ok(result) => result.or(Err(SetupError(ConnectionFailure::HandshakeBroken))),
                Err(_) => Err(SetupError(ConnectionFailure::HandshakeTimeout)),
            }
        })
        .map_err(|error| error.into_inner())
        .boxed();
    Ok(LimitedTransport { transport, handshake_slots }.boxed())
}

/// Upgrades a TCP connection. No layer is negotiated, because all nodes use the same ones.
async fn set_up(stream: TcpStream, is_dialer: bool, tls: Tls) -> io::Result<Connection> {
    set_options(&stream.0);
    let handshake_result = if is_dialer {
        tls.connect(stream).await
    } else {
        socket::await_first_bytes(&stream.0).await?;
        tls.accept(stream).await
    };
    let (peer, stream) = handshake_result.map_err(io::Error::other)?;
    Ok((peer, StreamMuxerBox::new(SingleStreamMuxer::new(stream, is_dialer))))
}

pub(super) fn ip_address(address: &Multiaddr) -> IpAddr {
    match address.iter().next() {
        Some(Protocol::Ip4(ip)) => ip.into(),
        Some(Protocol::Ip6(ip)) => ip.into(),
        // TCP has no others.
        _ => Ipv4Addr::UNSPECIFIED.into(),
    }
}

/// Limits the number of incoming connections that are being set up.
struct LimitedTransport {
    transport: Boxed<Connection>,
    handshake_slots: ConnectionLimiter,
}

impl Transport for LimitedTransport {
    type Output = Connection;
    type Error = io::Error;
    type ListenerUpgrade = BoxFuture<'static, io::Result<Connection>>;
    type Dial = <Boxed<Connection> as Transport>::Dial;

    fn poll(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Event<Self::ListenerUpgrade, io::Error>> {
        let event = std::task::ready!(Pin::new(&mut self.transport).poll(context));
        let remote_ip = match &event {
            Event::Incoming { send_back_addr, .. } => ip_address(send_back_addr),
            _ => Ipv4Addr::UNSPECIFIED.into(),
        };
        Poll::Ready(event.map_upgrade(|upgrade| {
            let upgrade = self.handshake_slots.serve(remote_ip, upgrade);
            let evicted_error = |_| io::Error::other("displaced by a newer connection");
            Box::pin(async move { upgrade.await.map_err(evicted_error)? }) as _
        }))
    }

    fn listen_on(
        &mut self,
        id: ListenerId,
        address: Multiaddr,
    ) -> Result<(), TransportError<io::Error>> {
        self.transport.listen_on(id, address)
    }

    fn remove_listener(&mut self, id: ListenerId) -> bool {
        self.transport.remove_listener(id)
    }

    fn dial(
        &mut self,
        address: Multiaddr,
        options: DialOpts,
    ) -> Result<Self::Dial, TransportError<io::Error>> {
        self.transport.dial(address, options)
    }
}
