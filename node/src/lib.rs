//! Daemon: sockets, disk, processes and the local API around the state machines of `baton-protocol`.

pub mod admission;
pub mod adoption;
pub mod balancer;
pub mod build;
mod clock;
pub mod config;
pub mod connection;
pub mod daemon;
pub mod deploy;
pub mod disk;
pub mod driver;
pub mod follow;
mod gates;
pub mod host;
mod http;
pub mod joining;
pub mod keys;
mod listing;
pub mod monitor;
pub mod net;
mod quota;
pub mod reload;
pub mod server;
pub mod service;
pub mod store;
pub mod succession;
pub mod web;

/// Version of baton.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
