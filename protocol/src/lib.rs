//! This crate makes all decisions of a baton node and performs none of the actions.
//!
//! It has no clock, no I/O, no threads and no global randomness. The daemon (`baton-node`) and the simulator
//! (`baton-netsim`) drive the same state machines. Each implements [`machine::Machine`]: it takes an input
//! and the time, and is then polled for the actions that it requests.
//!
//! [`node::Node`] is one whole node, composed of the machines below; start reading there.

pub mod agent;
pub mod artifact;
pub mod assertion;
pub mod backoff;
pub mod baton_toml;
pub mod behind;
pub mod codec;
pub mod consensus;
pub mod coordinator;
pub mod disk;
pub mod domain;
pub mod failpoint;
pub mod first_format;
pub mod fleet;
pub mod follow;
#[cfg(test)]
mod golden;
pub mod gossip;
pub mod id;
pub mod level;
pub mod limits;
pub mod machine;
pub mod membership;
pub mod monitor;
pub mod mutant;
pub mod node;
mod readable;
pub mod released_text;
pub mod replica;
pub mod rng;
pub mod slot;
pub mod state;
pub mod swarm;
pub mod text;
pub mod time;
pub mod trust;
pub mod wire;
