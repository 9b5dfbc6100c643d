//! Groups: the servers that run one service, and the document that configures them.

pub mod absence;
mod apply;
mod document;
pub(crate) mod leader;
pub mod log_access;
pub mod removal;
mod replacement;
mod server_removal;
pub mod state;
pub mod stored_v7;
pub mod suspension;
#[cfg(test)]
mod tests;
mod validation;
