//! Judges a deployment: takes observations, and gives one verdict with its evidence. It knows
//! neither permits nor balancers.
//!
//! - [`trial`]: the observations
//! - [`judge`]: weighs them over time
//! - [`verdict`]: the answer
//! - [`alarm`]: the verdict on what is in service
//! - [`record`]: what the log keeps of it
//! - [`requests`], [`routes`], [`gates`], [`probes`], `processes`: the sources of evidence
//! - [`suspicion`]: evidence that is not certain

pub mod alarm;
mod deployment;
pub mod gates;
pub mod judge;
pub mod probes;
mod processes;
pub mod record;
pub mod request_counts;
pub mod requests;
pub mod routes;
pub mod suspicion;
pub mod trial;
pub mod verdict;

pub use deployment::Deployment;
