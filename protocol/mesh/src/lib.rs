//! The peer-to-peer mesh: who is a member, what the members agree on, and how bytes reach all of
//! them.
//!
//! To see how a [`chunk`] travels, start with [`swarm`]. [`membership`] chooses the neighbors,
//! [`gossip`] announces releases to them, [`consensus`] keeps the log, and [`trust`] says whom to
//! believe. The mesh does not know what a release contains, and does no I/O.

pub mod chunk;
pub mod chunker;
pub mod compression;
pub mod consensus;
pub mod diagnosis;
#[cfg(test)]
#[path = "../../golden/check.rs"]
mod golden;
pub mod gossip;
pub mod membership;
pub mod patch;
pub mod signed_header;
pub mod swarm;
pub mod trust;
