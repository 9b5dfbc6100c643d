//! Fault injection: what can go wrong, when, and with which effect.
//!
//! - `fault`: all faults as plain data
//! - `plan`: the faults that a seed draws
//! - `triggered_actions`: faults that fire at critical moments
//! - `apply`, `timed_effects`: the effects of faults, and how long they last
//! - `disks`: broken disks and damaged states
//! - `liar`: dishonest members
//! - `shrink`: minimizes a failing plan

pub mod apply;
pub mod disks;
pub mod fault;
pub mod liar;
pub mod plan;
pub mod shrink;
pub mod timed_effects;
pub mod triggered_actions;
mod upgrades;
