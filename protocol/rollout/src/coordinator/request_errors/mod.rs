//! Failed requests: what the balancers count, and whether a release is to blame.
//!
//! * [`history`]: the requests of each instance in the last minutes; [`timeline`]: those of each release in the last rollout;
//!   [`baseline`]: those that are a measure
//! * [`statistics`], `few`: whether a share of failed requests is clearly worse than another; [`symptom`]: what else counts as a failure; `excuses`: what does not
//! * [`comparison`]: which shares are compared; [`hold`]: how long a rollout waits for more requests

pub mod baseline;
pub mod comparison;
mod exact_test;
mod exemptions;
pub mod history;
pub mod hold;
pub mod statistics;
pub mod symptom;
#[cfg(test)]
mod tests;
pub mod timeline;
