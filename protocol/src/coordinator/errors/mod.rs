//! Failed requests: what the balancers count, and whether a release is to blame.
//!
//! * [`history`]: the requests of each instance in the last minutes; [`timeline`]: those of each release in the last rollout
//! * [`statistics`]: whether a share of failed requests is clearly worse than another; [`comparison`]: which shares are compared

pub mod comparison;
pub mod history;
pub mod statistics;
#[cfg(test)]
mod tests;
pub mod timeline;
