//! Server maintenance: an admin's work that takes a whole server out of service.

pub mod agent;
mod apply;
pub mod leader;
pub mod state;
