//! The leader keeps the members' [`reports`]. [`status`] is its view of one group.

pub mod observations;
pub mod reports;
pub mod requests;
mod sentences;
pub mod status;
