//! A node's API: JSON over HTTP, served by the daemon to the command line and to scripts.
//!
//! This crate uses nothing Linux-specific, so that the client can run on a laptop.
//!
//! - `routes` lists all endpoints, and [`client`] calls them.
//! - Request bodies: [`request`], [`remote_request`], [`build_job`]. Errors: [`error`].
//! - Responses: [`view`], [`health`], [`monitoring`], [`export`], [`environment`], [`output`].
//! - Problems that need an admin, and their fixes: [`problems`], [`fix`], [`shell`].
//! - Support for every command: [`context`], [`exit`], [`text`], [`wait`], [`wall_clock`].
//! - Calls to systemd and to external web servers: [`systemctl`], [`http_client`].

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
pub mod health;
pub mod http_client;
mod leader_query;
pub mod monitoring;
pub mod output;
pub mod problem;
pub mod remote_request;
pub mod request;
pub mod request_stream;
pub mod requirements;
pub mod routes;
pub mod settings;
pub mod shell;
pub mod systemctl;
pub mod text;
pub mod upload;
pub mod version_names;
pub mod view;
pub mod wait;
pub mod wall_clock;

pub use baton_problem as problems;
pub use baton_problem::fix;
pub use command_names::with_current_names;
pub use leader_query::LeaderQuery;
