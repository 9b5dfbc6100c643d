//! Rollouts: activates a release in stages, under a cap on the number of servers that are out of
//! service.
//!
//! Start with [`state`], the replicated state, and [`log`], which applies commands to it. Then read
//! [`permit`] and [`rollout`]. `baton_leader` and `baton_agent` connect the subjects.
//!
//! Each folder has one subject. Its `state` has the stored types, its `leader` decides on the
//! leader, and its `agent` acts on the server concerned. All other modules run on every node, and
//! import neither of those two. Nothing here reads a clock or does I/O.

pub mod balancer;
pub mod format_v1;
pub mod gate;
#[cfg(test)]
#[path = "../../golden/check.rs"]
mod golden;
pub mod group;
pub mod health;
pub mod job;
pub mod legacy_text;
pub mod log;
pub mod maintenance;
pub mod member;
pub mod permit;
pub mod release;
pub mod rollout;
pub mod settings;
pub mod state;
pub mod task;
// Clippy knows test code only by a plain `cfg(test)`.
#[cfg(test)]
pub mod tests;
#[cfg(all(not(test), feature = "fixture"))]
pub mod tests;
pub mod worker;
