//! Daemon: sockets, disk, processes and the local API around the state machines of `baton-protocol`.

pub mod adoption;
pub mod api;
mod balancer;
mod clock;
pub mod config;
pub mod container;
pub mod curl;
pub mod daemon;
pub mod driver;
mod gates;
pub mod health;
pub mod joining;
pub mod keys;
pub mod net;
mod private;
mod quota;
pub mod remote;
pub mod runtime;
pub mod store;

pub use driver::STATE_FILE;
