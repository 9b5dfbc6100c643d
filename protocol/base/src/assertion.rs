//! Assertions about the internal state of the machines.
//!
//! Debug builds and the simulator check them. The shipped binary does not: a node whose state contradicts itself may
//! still keep its service running.

use crate::mutant;

/// Whether this build checks assertions. Only builds for the simulator have the feature `mutants`.
pub const ENABLED: bool = cfg!(any(debug_assertions, feature = "mutants"));

/// Panics with `message` if `condition` does not hold. A deliberate mistake is not reported, because the simulator's
/// invariants must detect it without this help.
#[inline]
#[allow(clippy::panic)]
pub fn invariant(condition: bool, message: impl FnOnce() -> String) {
    if ENABLED && !condition && !mutant::is_any_active() {
        panic!("Invariant: {}", message());
    }
}
