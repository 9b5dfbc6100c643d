//! Activation of releases in stages, under a cap.
//!
//! Start with [`cluster`], the replicated state and its commands. On the leader, the [`coordinator`] grants permits and judges health. On each
//! server, the [`agent`] drains and restarts the service under such a permit. These machines have no clock, and do no I/O.

pub mod agent;
pub mod cluster;
pub mod coordinator;
pub mod domain;
pub mod external_balancer;
pub mod follow;
pub mod format_v1;
#[cfg(test)]
#[path = "../../golden/check.rs"]
mod golden;
pub mod legacy_text;
pub mod monitor;
mod serde_readable;
pub mod slot;
