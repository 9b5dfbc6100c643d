//! Daemon: sockets, disk, processes and the local API around the state machines of `baton-protocol`.

pub mod daemon;
pub mod disk;
mod domains;
pub mod driver;
mod gates;
mod http;
pub mod joining;
mod listing;
pub mod monitor;
mod old_sites;
mod own_nginx;
pub mod reload;
mod reserve;
pub mod server;
mod site_visitor;
pub mod succession;
pub mod web;

/// Version of baton.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
