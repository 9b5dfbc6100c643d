//! Scheduled jobs of a group (rule Jobs of `docs/safety.md`).

pub mod agent;
mod apply;
pub mod leader;
mod schedule;
pub mod state;
