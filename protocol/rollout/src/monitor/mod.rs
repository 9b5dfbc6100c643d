//! Monitoring: which changes in the mesh are reported to admins, and which node sends each
//! notification.
//!
//! Nothing here influences the mesh. Each node derives the events from its own copy of the log.
//!
//! - [`event`] defines the events.
//! - [`observer`] detects them, with `rollouts`, `servers`, `health` and `jobs`.
//! - [`problem`] defines an entry of the list of problems, and [`problem_tracker`] debounces changes
//!   in that list.
//! - [`machine`] decides when a disk or a clock is a problem.
//! - [`visits`] schedules the requests that check a site.
//! - [`followers`] decides when a follower counts as lost.
//! - [`claims`] lets only one node send a notification, although many have the same destination.

pub mod claims;
pub mod event;
pub mod followers;
mod health;
mod jobs;
pub mod machine;
pub mod observer;
pub mod problem;
pub mod problem_tracker;
mod rollouts;
mod servers;
#[cfg(test)]
mod tests;
pub mod visits;
