//! Simulation of large, fault-free meshes.
//!
//! - `measurement`: how long distribution and rollouts take
//! - `founding`: builds the initial state, in which all nodes have joined
//! - `parallel`: handles the events of a short time window on all processors

pub mod founding;
pub mod measurement;
pub mod parallel;
