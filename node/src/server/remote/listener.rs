//! Listener for connections from outside the mesh.

use std::net::SocketAddr;
use std::path::Path;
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

use super::routes::{self, Caller, Limits};
use super::upload::Uploads;
use crate::driver::NodeHandle;
use baton_host::connection::{TlsStream, accept, config};
use baton_host::quota::Places;

/// Connections that may be in the handshake, or belong to keys that the mesh does not know.
const STRANGERS_MAX: usize = 64;

/// Connections of known keys. Each deployment has one.
const CALLERS_MAX: usize = 64;

/// Connections of one key, so that a stolen one leaves room for the others.
const CALLERS_PER_KEY: usize = 8;

/// Timeout for the handshake of a connection.
const HANDSHAKE_WITHIN: Duration = Duration::from_secs(10);

/// Time in which an unknown key is told that it is unknown.
const REFUSED_WITHIN: Duration = Duration::from_secs(5);

/// Pause after a connection could not be accepted, for example because there are too many open files.
const PAUSE: Duration = Duration::from_millis(100);

/// Reason why no deployments from outside can be accepted.
#[derive(Debug, thiserror::Error)]
pub enum RemoteError {
    /// The address cannot be used.
    #[error("cannot accept deployments from outside on {address}: {cause}; set remote_listen")]
    Listen {
        /// Address of the configuration.
        address: SocketAddr,
        /// System error.
        cause: std::io::Error,
    },
    /// The TLS certificate cannot be made.
    #[error("cannot make a TLS certificate: {0}")]
    Certificate(String),
    /// The directory for uploads cannot be used.
    #[error("cannot use the directory for uploads: {0}")]
    Uploads(std::io::Error),
}

/// Parts that all connections share.
struct Listener {
    node: NodeHandle,
    tls: tls::Config,
    router: Router,
    strangers: Places,
    /// Keys of the open connections, each as often as it has some.
    callers: Mutex<Vec<KeyId>>,
}

/// Place of a connection. It is free again when this is dropped.
struct Place<'a>(&'a Listener, KeyId);

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut callers = self.0.callers();
        if let Some(at) = callers.iter().position(|key| *key == self.1) {
            callers.swap_remove(at);
        }
    }
}

/// Binds the address, and serves deployments from outside while the returned future is polled. `seed` is that of the node's key.
///
/// # Errors
/// See [`RemoteError`].
pub async fn serve(
    address: SocketAddr,
    seed: [u8; 32],
    data_dir: &Path,
    node: NodeHandle,
) -> Result<impl Future<Output = ()> + use<>, RemoteError> {
    let uploads = Uploads::in_directory(data_dir.join("uploads")).map_err(RemoteError::Uploads)?;
    let tls = config(seed).map_err(RemoteError::Certificate)?;
    let bound = TcpListener::bind(address).await;
    let bound = bound.map_err(|cause| RemoteError::Listen { address, cause })?;
    let unknown = "a key from outside the mesh can only deploy, and finish that work; run other commands on a server";
    let router = routes::all().serve(node.clone(), unknown).layer(Extension(uploads));
    let router = router.layer(Extension(Limits::default()));
    let (strangers, callers) = (Places::new(STRANGERS_MAX), Mutex::default());
    let listener = Arc::new(Listener { node, tls, router, strangers, callers });
    tracing::info!(%address, "accepting deployments from outside the mesh");
    Ok(async move {
        loop {
            match bound.accept().await {
                Ok((stream, from)) => {
                    let listener = Arc::clone(&listener);
                    tokio::spawn(async move { listener.take(stream, from).await });
                }
                Err(_) => tokio::time::sleep(PAUSE).await,
            }
        }
    })
}

impl Listener {
    /// Serves a connection until it ends. A flood of strangers displaces only their own connections.
    async fn take(&self, stream: TcpStream, from: SocketAddr) {
        let begun = self.strangers.serve(from.ip(), async {
            let accepted = timeout(HANDSHAKE_WITHIN, accept(self.tls.clone(), stream)).await;
            let (key, stream) = accepted.ok().flatten()?;
            let caller = Caller { key: KeyId(key.0) };
            if routes::authorize(&self.node, caller).await.is_ok() {
                return Some((caller, stream));
            }
            let _ = timeout(REFUSED_WITHIN, self.answer(caller, stream)).await;
            None
        });
        let Ok(Some((caller, stream))) = begun.await else { return };
        if let Some(_place) = self.enter(caller.key) {
            self.answer(caller, stream).await;
        }
    }

    fn enter(&self, key: KeyId) -> Option<Place<'_>> {
        let mut callers = self.callers();
        let of_key = callers.iter().filter(|it| **it == key).count();
        if callers.len() >= CALLERS_MAX || of_key >= CALLERS_PER_KEY {
            return None;
        }
        callers.push(key);
        Some(Place(self, key))
    }

    fn callers(&self) -> MutexGuard<'_, Vec<KeyId>> {
        // Each change is a single insertion or removal.
        self.callers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn answer(&self, caller: Caller, stream: TlsStream) {
        let router = self.router.clone().layer(Extension(caller));
        // hyper closes the connection if the next request does not come in time, which takes 30 seconds.
        let served = http1::Builder::new()
            .timer(TokioTimer::new())
            .serve_connection(TokioIo::new(stream), TowerToHyperService::new(router));
        if let Err(error) = served.await {
            tracing::debug!(%error, "connection from outside the mesh");
        }
    }
}
