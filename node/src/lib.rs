//! Daemon: sockets, disk, processes and the local API around the state machines of `baton-protocol`.

pub mod adoption;
pub mod api;
pub mod balancer;
mod clock;
pub mod config;
pub mod container;
pub mod curl;
pub mod daemon;
pub mod driver;
pub mod events;
mod gates;
pub mod health;
mod http;
pub mod joining;
pub mod keys;
mod metrics;
pub mod net;
pub mod notifications;
mod private;
mod quota;
pub mod remote;
pub mod runtime;
pub mod store;
pub mod succession;
pub mod web;

pub use driver::STATE_FILE;

/// Version of baton.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
