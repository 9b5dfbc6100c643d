//! Detects a single broken route, such as `POST /cart`, by comparing it with its own history (rule
//! Routes of `docs/safety.md`).
//!
//! - [`counts`]: the routes of requests, and their numbers
//! - [`history`]: the past results of each route
//! - `streak`: consecutive failures
//! - [`judgment`]: whether a release is to blame for a streak
//! - `stalls`: requests that have not finished, and so have no route yet

pub mod counts;
pub mod history;
pub mod judgment;
pub mod stalls;
pub mod streak;
#[cfg(test)]
mod tests;
