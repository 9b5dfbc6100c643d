//! Detects a single broken route, such as `POST /cart`, by comparing it with its own history (rule
//! Routes of `docs/safety.md`).
//!
//! - [`history`]: the past results of each route
//! - `streak`: consecutive failures
//! - [`judgment`]: whether a release is to blame for a streak
//! - `stalls`: requests that have not finished, and so have no route yet

pub mod history;
pub mod judgment;
pub(super) mod stalls;
pub(super) mod streak;
#[cfg(test)]
mod tests;
