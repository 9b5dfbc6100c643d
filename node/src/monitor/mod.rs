//! Everything that tells people about the mesh: its state, events, notifications, self-checks and metrics.

pub mod events;
pub mod health;
pub(crate) mod metrics;
pub mod notifications;
pub(crate) mod overview;
