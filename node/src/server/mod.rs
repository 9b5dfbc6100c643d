//! The server side of the [API](baton_api). It listens on a unix socket, and with TLS for machines
//! outside the mesh ([`remote`]).
//!
//! Anyone who can open the socket can operate the mesh, so only its owner has access (mode 0600).
//!
//! `routes` maps each endpoint to its function in `handlers`. [`web_auth`] manages the sign-in to
//! the web page.

pub(crate) mod endpoints;
pub(crate) mod handlers;
#[cfg(test)]
mod openapi;
pub mod remote;
mod routes;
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
use baton_files::remove::remove_file_if_exists;
pub use endpoints::ApiEndpoint;
use web_auth::WebAuth;

/// State that all handlers share. Cheap to clone.
#[derive(Clone, FromRef)]
pub(crate) struct ApiState {
    pub(crate) monitor: Monitor,
    pub(crate) web_auth: WebAuth,
    pub(crate) reloader: Reloader,
}

impl FromRef<ApiState> for NodeHandle {
    fn from_ref(state: &ApiState) -> Self {
        state.monitor.node.clone()
    }
}

#[derive(Debug, thiserror::Error)]
pub enum ApiServerError {
    #[error("cannot listen on the API's socket {path}: {cause}; set `api_socket`")]
    Socket { path: String, cause: std::io::Error },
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

/// Binds the socket, and returns a future that serves it. Replaces a socket that a dead daemon has
/// left behind.
pub(crate) fn serve(
    socket: PathBuf,
    state: ApiState,
) -> Result<impl Future<Output = Result<(), ApiServerError>>, ApiServerError> {
    let socket_error = |cause| ApiServerError::Socket { path: socket.display().to_string(), cause };
    // The data directory is locked, so no other daemon listens here.
    remove_file_if_exists(&socket).map_err(socket_error)?;
    let listener = bind_for_owner(&socket).map_err(socket_error)?;
    let routes = routes::all().endpoints.into_router(state, "there is no such path");
    Ok(async move { axum::serve(listener, routes).await.map_err(ApiServerError::Stopped) })
}

pub fn endpoints() -> Vec<ApiEndpoint> {
    routes::all().endpoints.into_endpoints()
}

/// Sets the umask so that the socket is created with its final mode: others could connect before a
/// later `chmod`. Files that other threads create meanwhile are private too, which is harmless.
fn bind_for_owner(socket: &Path) -> std::io::Result<UnixListener> {
    let old_umask = rustix::process::umask(Mode::RWXG | Mode::RWXO | Mode::XUSR);
    let listener = UnixListener::bind(socket);
    rustix::process::umask(old_umask);
    listener
}
