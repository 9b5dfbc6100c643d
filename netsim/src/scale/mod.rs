//! Large meshes without faults.
//!
//! - `measurement`: how long distribution and rollouts take
//! - `founding`: the initial state
//! - `parallel`: handles the events of a short time window on all processors

pub mod founding;
pub mod measurement;
pub mod parallel;
