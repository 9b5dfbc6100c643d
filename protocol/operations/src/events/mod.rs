//! The changes in the mesh that are reported to admins. Each node derives them from its own copy of
//! the log.
//!
//! [`event`] defines the events, and [`observer`] detects them, with `rollouts`, `servers`,
//! `health` and `jobs`.

pub mod event;
mod health;
mod jobs;
pub mod observer;
mod rollouts;
mod servers;
#[cfg(test)]
mod tests;
