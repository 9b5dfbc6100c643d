//! Interface of a node: JSON over HTTP, for the command line and for scripts. [`crate::server`] answers it.

pub mod client;
pub mod environment;
pub mod export;
mod first_forms;
pub mod health;
pub mod monitoring;
pub mod problem;
mod question;
pub mod remote_request;
pub mod request;
#[cfg(test)]
mod tests;
pub mod view;

pub use question::Question;
