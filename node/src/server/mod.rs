//! Answers of the daemon to the [API](baton_api): on a unix socket, and by TLS to machines outside the mesh ([`remote`]).
//!
//! Anyone who can open the socket can operate the mesh, so only its owner may (mode 0600).
//!
//! * `routes`, `handlers`: the function that answers each call; `openapi`: their description
//! * [`web_auth`]: links and sign-ins for the web page

pub(crate) mod endpoints;
pub(crate) mod handlers;
#[cfg(test)]
mod openapi;
pub mod remote;
pub(crate) mod routes;
mod signature;
#[cfg(test)]
mod tests;
pub mod web_auth;

use std::path::{Path, PathBuf};

use axum::extract::FromRef;
use rustix::fs::Mode;
use tokio::net::UnixListener;

use crate::driver::NodeHandle;
use crate::monitor::Monitor;
use crate::reload::Reloader;
pub use endpoints::ApiEndpoint;
use web_auth::WebAuth;

/// Parts of the daemon from which calls are answered. Cheap to clone.
#[derive(Clone, FromRef)]
pub(crate) struct ApiState {
    pub(crate) monitor: Monitor,
    pub(crate) access: WebAuth,
    pub(crate) reloader: Reloader,
}

impl FromRef<ApiState> for NodeHandle {
    fn from_ref(state: &ApiState) -> Self {
        state.monitor.node.clone()
    }
}

/// Reason why the API is not served.
#[derive(Debug, thiserror::Error)]
pub enum ApiServerError {
    /// The socket cannot be created.
    #[error("cannot listen on the API's socket {path}: {cause}; set `api_socket`")]
    Socket {
        /// Path of the socket.
        path: String,
        /// System error.
        cause: std::io::Error,
    },
    /// The API server has stopped with an error.
    #[error("the API has ended: {0}")]
    Stopped(std::io::Error),
}

impl ApiServerError {
    /// Returns whether the socket's disk is full or has no inodes left.
    pub(crate) fn is_disk_full(&self) -> bool {
        use std::io::ErrorKind::{QuotaExceeded, StorageFull};
        matches!(self, Self::Socket { cause, .. } if matches!(cause.kind(), StorageFull | QuotaExceeded))
    }
}

/// Binds the socket and answers on it while the returned future is polled. Replaces a socket that a dead daemon
/// has left.
///
/// # Errors
/// See [`ApiServerError`].
pub(crate) fn serve(
    socket: PathBuf,
    state: ApiState,
) -> Result<impl Future<Output = Result<(), ApiServerError>>, ApiServerError> {
    let socket_error = |cause| ApiServerError::Socket { path: socket.display().to_string(), cause };
    // The data directory is locked, so no other daemon answers here.
    match std::fs::remove_file(&socket) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            return Err(socket_error(error));
        }
        _ => {}
    }
    let listener = bind_for_owner(&socket).map_err(socket_error)?;
    let routes = routes::all().endpoints.into_router(state, "there is no such path");
    Ok(async move { axum::serve(listener, routes).await.map_err(ApiServerError::Stopped) })
}

/// Returns all calls of this API.
pub fn endpoints() -> Vec<ApiEndpoint> {
    routes::all().endpoints.into_endpoints()
}

/// Creates the socket with its final mode, because others could connect before a later change of mode. Files
/// that other threads create meanwhile also belong to the owner alone, which is harmless.
fn bind_for_owner(socket: &Path) -> std::io::Result<UnixListener> {
    let before = rustix::process::umask(Mode::RWXG | Mode::RWXO | Mode::XUSR);
    let listener = UnixListener::bind(socket);
    rustix::process::umask(before);
    listener
}
