//! Event loop with virtual time.
//!
//! - `world`: the loop and the state of the simulation
//! - `queue`, `event`: scheduled events
//! - `daemon_events`: events that concern a single daemon
//! - `outputs`: carries out the outputs of a daemon

pub mod daemon_events;
pub mod event;
pub mod outputs;
pub mod queue;
pub mod world;
