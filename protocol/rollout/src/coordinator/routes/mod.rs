//! Single routes, each judged against its own past (rule Routes of `docs/safety.md`).
//!
//! * [`history`]: the past of each route; `streak`: failures in a row; [`judgment`]: whether a release is to blame for them
//! * `stalls`: requests that have not ended, and so have no route yet

pub mod history;
pub mod judgment;
pub(super) mod stalls;
pub(super) mod streak;
#[cfg(test)]
mod tests;
