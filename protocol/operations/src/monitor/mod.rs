//! Decides what is reported to admins. Nothing here influences the mesh.
//!
//! - [`problem_tracker`] debounces changes in the list of problems.
//! - [`machine`] decides when a disk or a clock is a problem.
//! - [`visits`] schedules the requests that check a site.
//! - [`followers`] decides when a follower counts as lost.
//! - [`returns`] decides when a server is overdue after its maintenance.
//! - [`claims`] lets only one node send a notification, although many have the same destination.

pub mod alarm_advice;
pub mod claims;
pub mod followers;
pub mod machine;
pub mod problem_tracker;
pub mod returns;
pub mod visits;
