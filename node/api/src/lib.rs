//! Interface of a node: JSON over HTTP, for the command line and for scripts. The daemon answers it.
//!
//! This crate needs nothing that only Linux has, so that the client can run on a laptop.
//!
//! * `routes`: the table of all calls; [`client`]: makes them
//! * [`request`], [`remote_request`], [`build_job`]: their bodies; [`problem`]: their errors
//! * [`view`], [`health`], [`monitoring`], [`export`], [`environment`], [`output`]: their answers; [`finding`], [`fix`]: the list of problems
//! * [`caller`], [`exit`], [`text`], [`wall_clock`]: what the work of every command needs; [`systemctl`], [`http_client`]: calls to systemd and to the web

pub mod balancer_kind;
pub mod build_job;
pub mod caller;
pub mod client;
mod command_names;
pub mod document;
pub mod environment;
pub mod exit;
pub mod export;
pub mod finding;
mod first_forms;
pub mod fix;
pub mod health;
pub mod http_client;
pub mod monitoring;
pub mod needs;
pub mod output;
pub mod problem;
mod question;
pub mod remote_request;
pub mod request;
pub mod routes;
pub mod settings;
pub mod systemctl;
pub mod text;
pub mod view;
pub mod wall_clock;

pub use command_names::with_todays_names;
pub use question::Question;
