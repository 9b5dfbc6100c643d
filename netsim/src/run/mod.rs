//! Runs one seed or scenario, from the founding of its mesh to the required final state.
//!
//! - `seed`: entry point and options
//! - `driver`: leads a run through its stages
//! - `scenario`: scenario files
//! - `shape`, `mesh`: the parameters of a mesh, and its keys, tokens and releases
//! - `operators`, `requests`, `maintenance`: simulated admins, their requests, and their work on
//!   servers
//! - `source`: pushes that followers deploy
//! - `site`: deployments of a second group
//! - `settings`: changes of a secret
//! - `settled`: the required final state

mod documents;
pub mod driver;
pub mod guard_trial;
pub(crate) mod maintenance;
pub mod mesh;
mod once;
pub mod operators;
pub mod requests;
pub mod scenario;
pub mod seed;
pub(crate) mod settings;
pub mod settled;
pub mod shape;
mod site;
pub mod source;
mod turns;
