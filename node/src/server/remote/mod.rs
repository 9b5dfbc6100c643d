//! The API for deployments from outside the mesh, for example from a CI system. It uses HTTP over
//! TLS on a separate port.
//!
//! The client has a key whose credential the mesh knows. Both sides prove their keys in the TLS
//! handshake, as nodes do. The key can deploy its services to its groups and finish those rollouts,
//! and this API has only the endpoints for that. The client signs each operator command itself, so
//! that every server can verify it, not only this one.

mod key_locks;
mod listener;
mod permission_handlers;
mod routes;
mod upload;

use super::ApiEndpoint;

pub use listener::{RemoteListenerError, serve};

pub fn endpoints() -> Vec<ApiEndpoint> {
    routes::all().into_endpoints()
}
