//! Tells from the requests that users make whether a release is worse than the one before. It takes
//! observations, and knows neither rollouts nor balancers.
//!
//! - [`request_counts`]: the numbers in an observation
//! - [`requests`]: the failure rate of a whole release
//! - [`routes`]: a single route that has stopped working

mod deployment;
pub mod request_counts;
pub mod requests;
pub mod routes;

pub use deployment::Deployment;
