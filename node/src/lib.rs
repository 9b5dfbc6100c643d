//! Daemon: sockets, disk, processes and the local API around the state machines of `baton-protocol`.

pub mod api;
pub mod balancer;
mod clock;
pub mod config;
pub mod curl;
pub mod daemon;
pub mod disk;
pub mod driver;
mod gates;
pub mod host;
mod http;
pub mod joining;
pub mod keys;
pub mod monitor;
pub mod net;
mod quota;
pub mod server;
pub mod service;
pub mod store;
pub mod succession;
pub mod web;

pub use driver::STATE_FILE;

/// Version of baton.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
