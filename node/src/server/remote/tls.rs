//! TLS connections on which both ends prove an Ed25519 key, as between nodes.

use std::time::Duration;

use baton_protocol::id::NodeId;
use baton_protocol::trust::credential::Signer;
use libp2p::core::upgrade::{InboundConnectionUpgrade, OutboundConnectionUpgrade};
use libp2p::identity::{Keypair, ed25519};
use libp2p::tls;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_util::compat::{Compat, FuturesAsyncReadCompatExt as _, TokioAsyncReadCompatExt as _};

use crate::net::node_of_peer;
use crate::net::socket::set_options;

/// Encrypted connection.
pub type TlsStream = Compat<tls::TlsStream<Compat<TcpStream>>>;

/// Timeout for reaching a server and for the handshake with it, each.
const CONNECTED_WITHIN: Duration = Duration::from_secs(10);

/// Reason why there is no connection to a server of the mesh.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The server does not answer.
    #[error(
        "{address} does not answer: {why}. Set remote_listen in its /etc/baton/node.toml, and open the port to this machine"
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
    let stream = timeout(CONNECTED_WITHIN, TcpStream::connect(address)).await;
    let stream = stream.map_err(|_| unreachable("no answer in time".to_owned()))?;
    let stream = stream.map_err(|error| unreachable(error.to_string()))?;
    set_options(&stream);
    let config = config(signer.seed()).map_err(&failed)?;
    let upgraded = config.upgrade_outbound(stream.compat(), "");
    let (peer, stream) = timeout(CONNECTED_WITHIN, upgraded)
        .await
        .map_err(|_| failed("no answer in time".to_owned()))?
        .map_err(|error| failed(cause_of(&error)))?;
    let node = node_of_peer(&peer).ok_or_else(|| failed("its key has another type".to_owned()))?;
    Ok((node, stream.compat()))
}

/// Returns the settings of all connections with a key.
pub(super) fn config(mut seed: [u8; 32]) -> Result<tls::Config, String> {
    let secret = ed25519::SecretKey::try_from_bytes(&mut seed).map_err(|it| it.to_string())?;
    let key = Keypair::from(ed25519::Keypair::from(secret));
    tls::Config::new(&key).map_err(|error| error.to_string())
}

/// Accepts a connection, and returns the key that the other end has proved.
pub(super) async fn accept(config: tls::Config, stream: TcpStream) -> Option<(NodeId, TlsStream)> {
    set_options(&stream);
    let (peer, stream) = config.upgrade_inbound(stream.compat(), "").await.ok()?;
    Some((node_of_peer(&peer)?, stream.compat()))
}

/// Returns the innermost cause of an error.
fn cause_of(error: &dyn std::error::Error) -> String {
    let mut cause = error;
    while let Some(next) = cause.source() {
        cause = next;
    }
    cause.to_string()
}
