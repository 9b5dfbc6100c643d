//! The daemon: it connects the state machines of `baton-protocol` to sockets, the disk, processes
//! and the local API.

pub mod daemon;
mod disk_reserve;
mod domains;
pub mod driver;
mod gates;
mod haproxy_cookies;
mod http;
pub mod join;
mod legacy_sites;
mod local_nginx;
pub mod monitor;
pub mod reload;
pub mod restore;
pub mod server;
mod server_list;
mod site_visitor;
pub mod state_db;
pub mod web;

pub const VERSION: &str = env!("CARGO_PKG_VERSION");
