//! The members of the mesh: how servers join and leave, and which of them vote.

mod apply;
pub mod departure;
mod join_token;
pub mod state;
mod takeover;
