//! Services on this server: start, supervision, probes, drain and end.
//!
//! * [`kind`]: the kinds of services, and how each starts, stops and is seen; `services`: all services of this server
//! * `instance`: the task that carries out the node's actions for one slot; `launch`: how a release is run
//! * `supervisor`: owners of the processes, by [`systemd`] or by a [`shim`]
//! * [`directory`]: the release as other programs of the server see it; `preparation`, `writable`: what a release needs there
//! * [`adopted`]: the own files of a service that ran before baton; [`container`]: releases that are images
//! * [`probe`]: whether a service answers; [`drain`]: the connections that it still has; `boot`, `shutdown`: its start and its end with the machine;
//!   `removal`: its end with its group
//! * `hooks`, `tasks`, [`environment`]: commands beside the service; `command`: a short command whose end is waited for
//! * `variables`: its files of variables; `fitness`: what this server has against a release
//! * `settings`: changes of its configuration; [`secrets`]: values that no report may quote; [`logs`], [`output`]: its output

pub mod adopted;
pub(crate) mod attempts;
pub(crate) mod boot;
pub(crate) mod command;
pub mod container;
pub(crate) mod data;
pub mod directory;
pub mod drain;
pub mod environment;
pub(crate) mod fitness;
pub(crate) mod hooks;
pub(crate) mod instance;
pub mod kind;
pub(crate) mod launch;
pub(crate) mod leaving;
pub(crate) mod leftovers;
pub(crate) mod listener;
pub mod logs;
pub mod memory;
pub(crate) mod offer;
pub mod output;
mod preparation;
pub mod probe;
pub(crate) mod removal;
pub mod secrets;
pub(crate) mod services;
pub(crate) mod settings;
pub mod shim;
pub(crate) mod shutdown;
mod stale;
pub(crate) mod supervisor;
pub mod systemd;
pub(crate) mod tasks;
pub mod variables;
mod writable;
