//! Services on this server: start, supervision, probes, drain and end.
//!
//! * [`kind`]: the kinds of services, and how each starts, stops and is seen; `services`: all services of this server
//! * `instance`: the task that carries out the node's actions for one slot; `launch`: how a release is run
//! * `supervisor`: owners of the processes, by [`systemd`] or by a [`shim`]
//! * [`directory`]: the release as other programs of the server see it; `preparation`, `writable`: what a release needs there
//! * [`adopted`]: the own files of a service that ran before baton; [`container`]: releases that are images
//! * [`probe`]: whether a service answers; [`visit`]: whether its pages work;
//!   [`drain`]: the connections that it still has; `boot`, `shutdown`: its start and its end with the machine;
//!   `removal`: its end with its group
//! * `hooks`, `tasks`, [`environment`]: commands beside the service; `command`: a short command whose end is waited for
//! * [`agent_check`], `askers`, `check_request`, `http_check`: the agent that tells balancers whether to send to it
//! * `variables`: its files of variables; `fitness`: what this server has against a release; [`settings_support`]: which settings of the group reach it;
//!   [`shared_storage`]: whether other servers see its users' files; [`trusted_proxies`]: the balancers whose headers it may believe
//! * `settings`: changes of its configuration; [`secrets`]: values that no report may quote; [`logs`], [`output`]: its output;
//!   [`excerpt`]: the lines of it that name a cause

pub mod adopted;
pub mod agent_check;
pub mod boot;
mod check_history;
mod check_request;
pub mod command;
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
pub mod kind;
pub(crate) mod launch;
pub mod leftovers;
pub mod listener;
pub mod logs;
pub mod memory;
pub mod mesh_settings;
pub mod output;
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
mod site_rules;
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
