//! TCP and TLS for nodes and for machines outside the mesh. Both ends of a connection prove an Ed25519 key.

use std::net::SocketAddr;
use std::time::Duration;

use baton_base::id::NodeId;
use baton_mesh::trust::credential::Signer;
use libp2p::core::upgrade::{InboundConnectionUpgrade, OutboundConnectionUpgrade};
use libp2p::identity::{Keypair, PublicKey, ed25519};
use libp2p::{PeerId, tls};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_util::compat::{Compat, FuturesAsyncReadCompatExt as _, TokioAsyncReadCompatExt as _};

/// Encrypted connection.
pub type TlsStream = Compat<tls::TlsStream<Compat<TcpStream>>>;

/// Timeout for reaching a server and for the handshake with it, each.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for finding out who answers at an address. A daemon at a new address waits this long at its start.
const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(2);

/// Unsent bytes that the kernel may hold for one socket. More would only delay what follows: a canceled chunk
/// could not be taken back, and the node would answer late.
#[cfg(target_os = "linux")]
const UNSENT_BYTES_MAX: u32 = 32 * 1024;

/// Time without an acknowledgment of data or a probe after which a connection counts as dead.
#[cfg(target_os = "linux")]
const ACK_TIMEOUT: Duration = Duration::from_secs(10);

/// Pause between two probes of an idle connection.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(3);

/// Reason why there is no connection to a server of the mesh.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The server does not answer.
    #[error(
        "{address} does not answer: {why}. Run there: baton config set remote_listen 0.0.0.0:7402, and open the port to this machine"
    )]
    Unreachable {
        /// Address of the server.
        address: String,
        /// Cause.
        why: String,
    },
    /// The handshake has failed.
    #[error("{address} is no baton server, or breaks the connection off: {why}")]
    Handshake {
        /// Address of the server.
        address: String,
        /// Cause.
        why: String,
    },
}

/// Connects to a server (`host:port`) with the key of `signer`. Returns the key that the server has proved. The caller checks
/// that it belongs to the mesh.
///
/// # Errors
/// See [`ConnectError`].
pub async fn connect(address: &str, signer: &Signer) -> Result<(NodeId, TlsStream), ConnectError> {
    let unreachable = |why: String| ConnectError::Unreachable { address: address.to_owned(), why };
    let failed = |why: String| ConnectError::Handshake { address: address.to_owned(), why };
    let stream = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
    let stream = stream.map_err(|_| unreachable("no answer in time".to_owned()))?;
    let stream = stream.map_err(|error| unreachable(error.to_string()))?;
    set_options(&stream);
    let config = tls_config(signer.seed()).map_err(&failed)?;
    let upgraded = config.upgrade_outbound(stream.compat(), "");
    let (peer, stream) = timeout(CONNECT_TIMEOUT, upgraded)
        .await
        .map_err(|_| failed("no answer in time".to_owned()))?
        .map_err(|error| failed(root_cause(&error)))?;
    let node =
        node_id_from_peer(&peer).ok_or_else(|| failed("its key has another type".to_owned()))?;
    Ok((node, stream.compat()))
}

/// Returns the key that the node at `host:port` proves, and the address to which the host has led. This is only a handshake, with a
/// key that is used once, so no connection of the mesh is disturbed.
pub async fn identify_node(address: &str) -> Option<(NodeId, SocketAddr)> {
    let mut seed = [0; 32];
    getrandom::fill(&mut seed).ok()?;
    let handshake = async {
        let stream = TcpStream::connect(address).await.ok()?;
        let reached = stream.peer_addr().ok()?;
        let (peer, _) = tls_config(seed).ok()?.upgrade_outbound(stream.compat(), "").await.ok()?;
        Some((node_id_from_peer(&peer)?, reached))
    };
    timeout(IDENTIFY_TIMEOUT, handshake).await.ok()?
}

/// Returns the settings of all connections with a key.
pub fn tls_config(mut seed: [u8; 32]) -> Result<tls::Config, String> {
    let secret = ed25519::SecretKey::try_from_bytes(&mut seed).map_err(|it| it.to_string())?;
    let key = Keypair::from(ed25519::Keypair::from(secret));
    tls::Config::new(&key).map_err(|error| error.to_string())
}

/// Accepts a connection, and returns the key that the other end has proved.
pub async fn accept(config: tls::Config, stream: TcpStream) -> Option<(NodeId, TlsStream)> {
    set_options(&stream);
    let (peer, stream) = config.upgrade_inbound(stream.compat(), "").await.ok()?;
    Some((node_id_from_peer(&peer)?, stream.compat()))
}

/// Returns the innermost cause of an error.
fn root_cause(error: &dyn std::error::Error) -> String {
    let mut cause = error;
    while let Some(next) = cause.source() {
        cause = next;
    }
    cause.to_string()
}

/// Sets the options of a socket, so that a dead connection is noticed soon. An option that the kernel lacks costs speed or time,
/// and is no error.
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

/// Returns the node of a peer id. The id of an Ed25519 key holds the key: an identity multihash of its protobuf
/// form, which is 4 bytes of type and length and then the key.
pub fn node_id_from_peer(peer: &PeerId) -> Option<NodeId> {
    let multihash = peer.as_ref();
    let key = PublicKey::try_decode_protobuf(multihash.digest()).ok()?;
    node_id_from_key(&key)
}

/// Returns the node that has this key.
pub fn node_id_from_key(key: &PublicKey) -> Option<NodeId> {
    key.clone().try_into_ed25519().ok().map(|key| NodeId(key.to_bytes()))
}
