//! Deployments from outside the mesh, for example by a CI system: HTTP over TLS, on a port of its own.
//!
//! The other end has a key whose credential the mesh knows. Both ends prove their keys in the TLS handshake, as nodes do among
//! themselves. The key can release its services to its groups, and finish that work: the calls here are only those that this needs.
//! Each order is signed by the key itself, so that all servers check it, and not only this one.
//!
//! * `listener`: limits for strangers
//! * `routes`, `own_work`: calls; `upload`: release files that are received; `turns`: limits for each key

mod listener;
mod own_work;
mod routes;
mod turns;
mod upload;

use super::Call;

pub use listener::{RemoteError, serve};

/// Returns all calls from outside the mesh.
pub fn calls() -> Vec<Call> {
    routes::all().list()
}
