//! Deployments from outside the mesh, for example by a CI system: HTTP over TLS, on a port of its own.
//!
//! The other end has a key whose credential the mesh knows. Both ends prove their keys in the TLS handshake, as nodes do among
//! themselves. The key can release its services to its groups, and finish that work: the calls here are only those that this needs.
//! Each order is signed by the key itself, so that all servers check it, and not only this one.
//!
//! * `listener`: limits for strangers
//! * `routes`, `permission_handlers`: calls; `upload`: release files that are received; `turns`: limits for each key

mod key_locks;
mod listener;
mod permission_handlers;
mod routes;
mod upload;

use super::ApiEndpoint;

pub use listener::{RemoteListenerError, serve};

/// Returns all calls from outside the mesh.
pub fn endpoints() -> Vec<ApiEndpoint> {
    routes::all().into_endpoints()
}
