//! The daemon: it connects the state machines of `baton-protocol` to sockets, the disk, processes
//! and the local API.
//!
//! Start with [`daemon`]. A module imports only modules of its own layer or of a layer below, and
//! without a cycle. From the top:
//!
//! - `daemon` starts all other parts.
//! - `web` and `server` serve the web page and the API.
//! - `checks` finds the problems of a change in the `facts` that it would meet on the servers.
//! - `monitor` finds the problems of a running mesh.
//! - `server_list`, `domains`, `haproxy_cookies`, `local_nginx`, `outdated_sites` and `reload` work
//!   beside the event loop.
//! - `driver` is the event loop. It uses nothing of `baton_source`, and of `baton_api` only the
//!   wall clock.
//! - `restore`, `gates`, `join`, `http`, `site_visitor`, `state_db` and `disk_reserve` are the
//!   base.

mod checks;
pub mod daemon;
mod disk_reserve;
mod domains;
pub mod driver;
mod facts;
mod gates;
mod haproxy_cookies;
mod http;
pub mod join;
mod local_nginx;
pub mod monitor;
mod outdated_sites;
pub mod reload;
pub mod restore;
pub mod server;
mod server_list;
mod site_visitor;
pub mod state_db;
pub mod web;

pub const VERSION: &str = env!("CARGO_PKG_VERSION");
