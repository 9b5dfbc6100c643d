//! Rollouts. A rollout installs one release on the servers of one group, in stages.
//!
//! `creation` starts one, the [`leader`] decides on each step, `apply` checks and applies that
//! decision, and `steering` applies the commands of admins.

mod apply;
pub mod blue_green;
pub mod canary;
mod changes;
mod control_server;
mod convergence;
pub(crate) mod creation;
mod downtime;
pub mod leader;
mod observations;
pub mod repeated_command;
pub mod rollback;
mod rollback_check;
pub mod state;
mod steering;
