//! One whole node, composed of the state machines of the crates beside this one: `mesh`,
//! `rollout`, `leader` and `agent`.
//!
//! Start with [`node::Node`]. It has no clock, no I/O, no threads and no global randomness, so the
//! daemon (`baton-node`) and the simulator (`baton-netsim`) drive the same code: they pass an input
//! and the time, and then poll for the actions that it requests.

pub mod node;
pub mod replica;
pub mod state;
pub mod wire;

#[cfg(test)]
#[path = "../golden/check.rs"]
mod golden;
