//! The leader's view of the traffic of a group.

pub mod real_site;
pub(crate) mod traffic;
mod unreadable;
pub mod visits;
mod weights;
