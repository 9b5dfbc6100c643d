//! Run of one seed or scenario, from the founding of its mesh to the required end.
//!
//! * `seed`: runs a seed; `stages`: the stages of each run; `story`: scenarios that people write
//! * `shape`: properties of a seed's mesh; `mesh`: its keys, tokens and releases
//! * `operators`: actions of people; `requests`: what they ask a daemon for; `maintenance`: their work on servers
//! * `source`: pushes that followers deploy; `site`: deployments of a second group; `settings`: changes of a secret;
//!   `settled`: the required end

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
