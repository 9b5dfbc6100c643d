//! Assertions about the internal state of the state machines.
//!
//! Debug builds and the simulator check them. The shipped binary does not, because a node with
//! inconsistent state may still be able to keep its service running.

use crate::mutant;

/// Whether this build checks assertions. Only builds for the simulator have the feature `mutants`.
pub const ENABLED: bool = cfg!(any(debug_assertions, feature = "mutants"));

/// Panics with `message` if `condition` is false. Stays quiet while a mutant (a deliberate bug) is
/// active, because the simulator's own invariants must detect the mutant without this help.
#[inline]
#[allow(clippy::panic)]
pub fn invariant(condition: bool, message: impl FnOnce() -> String) {
    if ENABLED && !condition && !mutant::is_any_active() {
        panic!("Invariant: {}", message());
    }
}
