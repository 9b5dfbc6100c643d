//! Tasks: commands such as database migrations that a rollout runs once per release and group.

pub mod agent;
mod apply;
mod leader;
pub mod state;
