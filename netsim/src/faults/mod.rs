//! Faults: what can go wrong, when, and with which effect.
//!
//! * `fault`: all faults as plain data; `plan`: the faults of a seed; `triggered_actions`: faults at critical moments
//! * `apply`: their effects; `timed_effects`: how long these last; `liar`: dishonest members
//! * `shrink`: reduces a failing plan

pub mod apply;
pub mod fault;
pub mod liar;
pub mod plan;
pub mod shrink;
pub mod timed_effects;
pub mod triggered_actions;
mod upgrades;
