//! TLS connections over TCP, between nodes and from machines outside the mesh. Each end
//! authenticates with an Ed25519 key.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_base::id::NodeId;
use baton_mesh::diagnosis::{ConnectionEvidence, ConnectionFailure, diagnose};
use baton_mesh::trust::credential::Signer;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use libp2p::core::upgrade::{InboundConnectionUpgrade, OutboundConnectionUpgrade};
use libp2p::identity::{Keypair, PublicKey, ed25519};
use libp2p::{PeerId, tls};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::compat::{Compat, FuturesAsyncReadCompatExt as _, TokioAsyncReadCompatExt as _};

pub type TlsStream = Compat<tls::TlsStream<Compat<TcpStream>>>;

/// Applies separately to the TCP connect and to the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Applies separately to the connect, with its name lookup, and to the handshake of a probe. It allows
/// for one retransmission. A daemon with a new address waits this long when it starts.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Number of a name's addresses that are tried.
const ADDRESSES_PER_NAME_MAX: usize = 8;

/// Limit on the unsent bytes that the kernel buffers for one socket. A larger buffer would only
/// delay later messages: a canceled chunk could not be withdrawn, and the node would respond late.
#[cfg(target_os = "linux")]
const UNSENT_BYTES_MAX: u32 = 32 * 1024;

/// A connection counts as dead if data or a keepalive probe stays unacknowledged for this long.
#[cfg(target_os = "linux")]
const ACK_TIMEOUT: Duration = Duration::from_secs(10);

const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(3);

/// Failure to connect to a server of the mesh.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    #[error(
        "{address} does not answer ({failure}): {}. If it takes no deployments yet, run there: {}",
        diagnose(&ConnectionEvidence::new(address, *failure)),
        suggest(Fix::config_set("remote_listen", "0.0.0.0:7402"))
    )]
    Unreachable { address: String, failure: ConnectionFailure },
    #[error("{address} is no baton server, or breaks the connection off: {reason}")]
    Handshake { address: String, reason: String },
}

/// Connects to a server (`host:port`) with the key of `signer`. Returns the server's authenticated
/// key. The caller must check that this key belongs to the mesh.
pub async fn connect(address: &str, signer: &Signer) -> Result<(NodeId, TlsStream), ConnectError> {
    let handshake_error =
        |reason: String| ConnectError::Handshake { address: address.to_owned(), reason };
    let stream = open(address, CONNECT_TIMEOUT)
        .await
        .map_err(|failure| ConnectError::Unreachable { address: address.to_owned(), failure })?;
    set_options(&stream);
    let config = tls_config(signer.seed()).map_err(&handshake_error)?;
    let handshake = config.upgrade_outbound(stream.compat(), "");
    let (peer, stream) = timeout(CONNECT_TIMEOUT, handshake)
        .await
        .map_err(|_| handshake_error("no answer in time".to_owned()))?
        .map_err(|error| handshake_error(root_cause(&error)))?;
    let node = node_id_from_peer(&peer)
        .ok_or_else(|| handshake_error("its key has another type".to_owned()))?;
    Ok((node, stream.compat()))
}

/// Opens a TCP connection to the address of a host that accepts it first.
async fn open(address: &str, limit: Duration) -> Result<TcpStream, ConnectionFailure> {
    let deadline = Instant::now() + limit;
    let sockets = timeout_at(deadline, lookup_host(address)).await.ok().and_then(Result::ok);
    let mut attempts = FuturesUnordered::from_iter(
        (sockets.into_iter().flatten().take(ADDRESSES_PER_NAME_MAX))
            .map(|socket| timeout_at(deadline, TcpStream::connect(socket))),
    );
    let mut failure = ConnectionFailure::Unresolved;
    while let Some(result) = attempts.next().await {
        failure = failure.max(match result {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => connect_failure(&error),
            Err(_) => ConnectionFailure::NoAnswer,
        });
    }
    Err(failure)
}

/// Classifies the error of a TCP connect.
pub fn connect_failure(error: &io::Error) -> ConnectionFailure {
    match error.kind() {
        ErrorKind::ConnectionRefused => ConnectionFailure::Refused,
        ErrorKind::NetworkUnreachable | ErrorKind::NetworkDown | ErrorKind::AddrNotAvailable => {
            ConnectionFailure::NoNetwork
        }
        ErrorKind::HostUnreachable | ErrorKind::PermissionDenied => ConnectionFailure::NoRoute,
        _ => ConnectionFailure::NoAnswer,
    }
}

/// An open connection on which a node has proved its key.
pub struct ProbedNode {
    pub node: NodeId,
    /// Address that the host resolved to.
    pub remote: SocketAddr,
    pub local: SocketAddr,
    _stream: tls::TlsStream<Compat<TcpStream>>,
}

/// Finds out which node is at `host:port`. Only a handshake takes place, with a throwaway key, so no
/// connection of the mesh is disturbed.
pub async fn probe(address: &str) -> Result<ProbedNode, ConnectionFailure> {
    let stream = open(address, PROBE_TIMEOUT).await?;
    let handshake = async {
        let mut seed = [0; 32];
        getrandom::fill(&mut seed).ok()?;
        let (remote, local) = (stream.peer_addr().ok()?, stream.local_addr().ok()?);
        let (peer, _stream) =
            tls_config(seed).ok()?.upgrade_outbound(stream.compat(), "").await.ok()?;
        Some(ProbedNode { node: node_id_from_peer(&peer)?, remote, local, _stream })
    };
    let result = timeout(PROBE_TIMEOUT, handshake).await;
    result.or(Err(ConnectionFailure::HandshakeTimeout))?.ok_or(ConnectionFailure::HandshakeBroken)
}

/// Returns the key of the node at `host:port`, and the address that the host resolved to.
pub async fn identify_node(address: &str) -> Option<(NodeId, SocketAddr)> {
    probe(address).await.ok().map(|it| (it.node, it.remote))
}

/// Returns the TLS configuration for the Ed25519 key with this seed.
pub fn tls_config(mut seed: [u8; 32]) -> Result<tls::Config, String> {
    let secret = ed25519::SecretKey::try_from_bytes(&mut seed).map_err(|it| it.to_string())?;
    let key = Keypair::from(ed25519::Keypair::from(secret));
    tls::Config::new(&key).map_err(|error| error.to_string())
}

/// Accepts a connection, and returns the peer's authenticated key.
pub async fn accept(config: tls::Config, stream: TcpStream) -> Option<(NodeId, TlsStream)> {
    set_options(&stream);
    let (peer, stream) = config.upgrade_inbound(stream.compat(), "").await.ok()?;
    Some((node_id_from_peer(&peer)?, stream.compat()))
}

fn root_cause(error: &dyn std::error::Error) -> String {
    let mut cause = error;
    while let Some(next) = cause.source() {
        cause = next;
    }
    cause.to_string()
}

/// Sets socket options so that a dead connection is detected quickly. An option that the kernel
/// does not support only costs performance, so it is not an error.
pub fn set_options(stream: &TcpStream) {
    let socket = SockRef::from(stream);
    let keepalive =
        TcpKeepalive::new().with_time(KEEPALIVE_INTERVAL).with_interval(KEEPALIVE_INTERVAL);
    let results = [
        socket.set_tcp_nodelay(true),
        #[cfg(target_os = "linux")]
        socket.set_tcp_notsent_lowat(UNSENT_BYTES_MAX),
        #[cfg(target_os = "linux")]
        socket.set_tcp_user_timeout(Some(ACK_TIMEOUT)),
        socket.set_tcp_keepalive(&keepalive),
    ];
    for error in results.into_iter().filter_map(Result::err) {
        tracing::debug!(%error, "socket option");
    }
}

/// Extracts the node ID from a peer ID. The peer ID of an Ed25519 key contains the key itself: it
/// is an identity multihash of the key's protobuf encoding (4 bytes of type and length, then the
/// key).
pub fn node_id_from_peer(peer: &PeerId) -> Option<NodeId> {
    let multihash = peer.as_ref();
    let key = PublicKey::try_decode_protobuf(multihash.digest()).ok()?;
    node_id_from_key(&key)
}

pub fn node_id_from_key(key: &PublicKey) -> Option<NodeId> {
    key.clone().try_into_ed25519().ok().map(|key| NodeId(key.to_bytes()))
}
