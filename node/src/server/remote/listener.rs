//! Accepts TLS connections from outside the mesh, with separate limits for unknown and for
//! authorized keys.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::{Extension, Router};
use baton_base::id::KeyId;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use libp2p::tls;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::routes::{self, KeyLimits, RemoteClient};
use crate::driver::NodeHandle;
use baton_host::connection::{TlsStream, accept, tls_config};
use baton_host::connection_limit::ConnectionLimiter;

/// Connections that are still in the handshake, or whose key the mesh does not know.
const UNAUTHORIZED_CONNECTIONS_MAX: usize = 64;

/// Each deployment uses one connection.
const AUTHORIZED_CONNECTIONS_MAX: usize = 64;

/// Keeps a stolen key from locking out the others.
const CONNECTIONS_PER_KEY_MAX: usize = 8;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the connection of an unknown key stays open, so that the client can learn why it is
/// rejected.
const REJECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// Delay after `accept` has failed, for example because there are too many open files.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

#[derive(Debug, thiserror::Error)]
pub enum RemoteListenerError {
    #[error("cannot accept deployments from outside on {address}: {cause}; set remote_listen")]
    Listen { address: SocketAddr, cause: std::io::Error },
    #[error("cannot make a TLS certificate: {0}")]
    Certificate(String),
}

/// State that all connections share.
struct RemoteListener {
    node: NodeHandle,
    tls: tls::Config,
    router: Router,
    unauthorized_limiter: ConnectionLimiter,
    /// One entry for each open connection of an authorized key.
    connected_keys: Mutex<Vec<KeyId>>,
}

/// Counts a connection toward the limits until it is dropped.
struct ConnectionSlot<'a>(&'a RemoteListener, KeyId);

impl Drop for ConnectionSlot<'_> {
    fn drop(&mut self) {
        let mut keys = self.0.lock_keys();
        if let Some(at) = keys.iter().position(|key| *key == self.1) {
            keys.swap_remove(at);
        }
    }
}

/// Binds the address, and returns a future that serves deployments from outside the mesh. `seed` is
/// the seed of the node's key.
pub async fn serve(
    address: SocketAddr,
    seed: [u8; 32],
    node: NodeHandle,
) -> Result<impl Future<Output = ()> + use<>, RemoteListenerError> {
    let tls = tls_config(seed).map_err(RemoteListenerError::Certificate)?;
    let bind_result = TcpListener::bind(address).await;
    let tcp_listener =
        bind_result.map_err(|cause| RemoteListenerError::Listen { address, cause })?;
    let no_match_message = "a key from outside the mesh can only deploy, and finish that work; run other commands on a server. \
                            If this is a deployment by baton 0.6 or older, upgrade baton on this machine";
    let router = routes::all().into_router(node.clone(), no_match_message);
    let router = router.layer(Extension(KeyLimits::default()));
    let (unauthorized, keys) =
        (ConnectionLimiter::new(UNAUTHORIZED_CONNECTIONS_MAX), Mutex::default());
    let listener = Arc::new(RemoteListener {
        node,
        tls,
        router,
        unauthorized_limiter: unauthorized,
        connected_keys: keys,
    });
    tracing::info!(%address, "accepting deployments from outside the mesh");
    Ok(async move {
        loop {
            match tcp_listener.accept().await {
                Ok((stream, peer)) => {
                    let listener = Arc::clone(&listener);
                    tokio::spawn(async move { listener.handle_connection(stream, peer).await });
                }
                Err(_) => tokio::time::sleep(ACCEPT_RETRY_DELAY).await,
            }
        }
    })
}

impl RemoteListener {
    /// Serves a connection until it ends. A flood of unauthorized clients displaces only
    /// unauthorized connections.
    async fn handle_connection(&self, stream: TcpStream, peer: SocketAddr) {
        let handshake = self.unauthorized_limiter.serve(peer.ip(), async {
            let accepted = timeout(HANDSHAKE_TIMEOUT, accept(self.tls.clone(), stream)).await;
            let (key, stream) = accepted.ok().flatten()?;
            let client = RemoteClient { key: KeyId(key.0) };
            if routes::authorize(&self.node, client).await.is_ok() {
                return Some((client, stream));
            }
            let _ = timeout(REJECTION_TIMEOUT, self.serve_http(client, stream)).await;
            None
        });
        let Ok(Some((client, stream))) = handshake.await else { return };
        if let Some(_slot) = self.acquire_slot(client.key) {
            self.serve_http(client, stream).await;
        }
    }

    fn acquire_slot(&self, key: KeyId) -> Option<ConnectionSlot<'_>> {
        let mut keys = self.lock_keys();
        let key_connections = keys.iter().filter(|it| **it == key).count();
        if keys.len() >= AUTHORIZED_CONNECTIONS_MAX || key_connections >= CONNECTIONS_PER_KEY_MAX {
            return None;
        }
        keys.push(key);
        Some(ConnectionSlot(self, key))
    }

    fn lock_keys(&self) -> MutexGuard<'_, Vec<KeyId>> {
        // A poisoned lock is harmless, because each change is a single insertion or removal.
        self.connected_keys.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn serve_http(&self, client: RemoteClient, stream: TlsStream) {
        let router = self.router.clone().layer(Extension(client));
        // With a timer, hyper closes the connection if the next request does not arrive within 30
        // seconds.
        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .serve_connection(TokioIo::new(stream), TowerToHyperService::new(router));
        if let Err(error) = connection.await {
            tracing::debug!(%error, "connection from outside the mesh");
        }
    }
}
