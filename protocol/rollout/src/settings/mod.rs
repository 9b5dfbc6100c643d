//! The replicated settings of a group (rules Settings and Secrets of `docs/safety.md`).
//!
//! - [`edit`]: a change in plain text; [`keys`]: its encryption; [`revision`]: the stored result
//! - [`activation`]: how a revision reaches the servers; [`builds`]: the variables of a build
//! - [`snippets`]: an admin's config snippets; [`consistency`]: whether a new server is like the
//!   others

pub mod activation;
mod apply;
pub mod builds;
pub mod command;
pub mod consistency;
pub mod edit;
pub mod keys;
pub mod removed_variables;
pub mod revision;
pub mod snippets;
pub mod state;
#[cfg(test)]
mod tests;
