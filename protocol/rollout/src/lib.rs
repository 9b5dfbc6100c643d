//! Activation of releases in stages, under a cap.
//!
//! Start with [`fleet`], the replicated state and its commands. On the leader, the [`coordinator`] grants permits and judges health. On each
//! server, the [`agent`] drains and restarts the service under such a permit. These machines have no clock, and do no I/O.

pub mod agent;
pub mod behind;
pub mod coordinator;
pub mod domain;
pub mod first_format;
pub mod fleet;
pub mod follow;
#[cfg(test)]
#[path = "../../golden/check.rs"]
mod golden;
pub mod monitor;
mod readable;
pub mod released_text;
pub mod slot;
