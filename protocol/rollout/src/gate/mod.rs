//! Gates: checks that a release must pass before its rollout goes on to the next stage.

pub mod agent;
mod apply;
mod leader;
pub mod state;
