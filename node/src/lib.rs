//! Daemon: sockets, disk, processes and the local API around the state machines of `baton-protocol`.

pub mod admission;
pub mod adoption;
pub mod build;
pub mod daemon;
pub mod deploy;
pub mod disk;
mod domains;
pub mod driver;
pub mod follow;
mod gates;
mod http;
pub mod joining;
mod listing;
pub mod monitor;
pub mod net;
mod old_sites;
mod own_nginx;
pub mod preparation;
pub mod reload;
pub mod server;
pub mod succession;
pub mod web;

/// Version of baton.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
