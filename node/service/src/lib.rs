//! Runs the services of this server: starts, supervises, probes, drains and stops them.
//!
//! - [`kind`]: the kinds of services; `services`: all services of this server
//! - `instance`: the task that executes the node's actions for one slot; `launch`: how to run a
//!   release
//! - `supervisor`: process supervision, by [`systemd`] or by a [`shim`]
//! - [`directory`]: the path at which other programs see the release; `provisioning`, `writable`:
//!   the user and the paths that a release needs
//! - `isolation`: who may read a group's data; [`ports`]: who may reach its ports; [`site_files`],
//!   [`site_rules`]: what its site serves
//! - [`adopted`]: services that ran before baton; [`container`]: releases that are images
//! - [`probe`]: readiness probes; [`visit`]: checks of a service's pages; [`drain`]: its open
//!   connections
//! - `boot`, `shutdown`: what happens when the machine starts and stops; `removal`: cleanup after a
//!   group is removed
//! - `hooks`, `tasks`, [`environment`]: commands that run beside the service; `command`: runs a
//!   short command to completion
//! - [`agent_check`], `check_history`, `check_request`, `http_check`: health checks that load
//!   balancers send
//! - `env_files`: env files; `preflight`, [`requirements`]: preflight checks; [`settings_support`]:
//!   group settings that have no effect here
//! - [`shared_storage`]: whether uploaded files are on shared storage; `trusted_proxies`: trusted
//!   proxies
//! - `settings_hashes`: configuration changes; [`secrets`]: redaction
//! - [`logs`], [`output`]: the output of a service; [`excerpt`]: the lines that explain a failure
//!
//! Start with [`kind`].

pub mod adopted;
pub mod agent_check;
pub mod boot;
mod check_clients;
mod check_history;
mod check_request;
pub mod command;
pub mod consumer;
pub mod container;
pub mod conversion;
pub mod directory;
pub mod drain;
pub mod env_files;
pub mod environment;
pub mod excerpt;
pub mod home;
pub(crate) mod hooks;
mod http_check;
pub mod instance;
mod isolation;
pub mod kind;
mod lasting_pipe;
pub(crate) mod launch;
pub mod leftovers;
pub mod listener;
pub mod logs;
pub mod memory;
pub mod mesh_settings;
pub mod output;
pub mod ports;
pub mod preflight;
pub mod probe;
mod provisioning;
pub mod removal;
pub mod requirements;
pub(crate) mod retry;
mod runtime;
pub mod secrets;
pub mod services;
pub mod settings_hashes;
pub mod settings_support;
pub mod shared_storage;
pub mod shim;
pub mod shutdown;
pub mod site_files;
pub mod site_rules;
mod stale_files;
pub mod supervisor;
pub mod systemd;
pub mod tasks;
mod trusted_proxies;
pub mod unadopt_marker;
pub mod user_data;
pub mod visit;
mod worker_limits;
mod writable;

pub use hooks::activation_output;

pub use isolation::scratch::scratch_directories;
