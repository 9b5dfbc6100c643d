//! Statistics of the error guard: counts the failed requests in the balancers, and tests whether a
//! release is to blame.
//!
//! - [`history`]: the requests of each instance in the last minutes
//! - [`timeline`]: the requests of each release in the last rollout
//! - [`baseline`]: the baseline against which a release is compared
//! - [`sequential_test`], `exact_test`: tests of whether one failure rate is clearly worse than
//!   another
//! - [`symptom`]: what counts as a failure besides a 5xx status
//! - `exemptions`: error responses that do not count as failures
//! - [`comparison`]: which requests are compared
//! - [`previous_release`]: whether a task has broken the release that is replaced
//! - [`hold`]: how long a rollout waits for more requests

pub mod baseline;
pub mod comparison;
mod exact_test;
mod exemptions;
pub mod history;
pub mod hold;
pub mod previous_release;
pub mod sequential_test;
pub mod symptom;
#[cfg(test)]
mod tests;
pub mod timeline;
