//! Rollouts: activates a release in stages, under a cap on the number of servers that are out of
//! service.
//!
//! Start with [`cluster`], the replicated state and its commands. On the leader, the
//! [`coordinator`] judges health and grants permits, each of which allows one server to go out of
//! service. On each server, the [`agent`] drains and restarts the service under such a permit.
//! These state machines read no clock and do no I/O.

pub mod agent;
pub mod cluster;
pub mod coordinator;
pub mod events;
pub mod fix;
pub mod format_v1;
#[cfg(test)]
#[path = "../../golden/check.rs"]
mod golden;
pub mod legacy_text;
pub mod problem;
mod serde_readable;
