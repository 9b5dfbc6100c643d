//! Interface of a node: JSON over HTTP, for the command line and for scripts. The daemon answers it.
//!
//! This crate needs nothing that only Linux has, so that the client can run on a laptop.
//!
//! * `routes`: the table of all calls; [`client`]: makes them
//! * [`request`], [`remote_request`], [`build_job`]: their bodies; [`error`]: their errors
//! * [`view`], [`health`], [`monitoring`], [`export`], [`environment`], [`output`]: their answers; [`problems`], [`fix`]: the list of problems
//! * [`context`], [`exit`], [`text`], [`wall_clock`]: what the work of every command needs; [`systemctl`], [`http_client`]: calls to systemd and to the web

pub mod balancer_kind;
pub mod build_job;
pub mod client;
mod command_names;
pub mod context;
pub mod document;
pub mod environment;
pub mod error;
pub mod exit;
pub mod export;
pub mod fix;
pub mod health;
pub mod http_client;
mod leader_query;
mod legacy_requests;
pub mod monitoring;
pub mod output;
pub mod problems;
pub mod remote_request;
pub mod request;
pub mod requirements;
pub mod routes;
pub mod settings;
pub mod systemctl;
pub mod text;
pub mod view;
pub mod wall_clock;

pub use command_names::with_current_names;
pub use leader_query::LeaderQuery;
