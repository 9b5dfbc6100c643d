//! Common interface of all sans-I/O state machines in `protocol/`.
//!
//! The driver is the code that runs a state machine and does its I/O: the daemon or the simulator.

use crate::time::Instant;

/// State machine that makes decisions and performs no actions itself.
///
/// The driver calls [`handle`](Machine::handle) with an input and the time. It then calls
/// [`poll_output`](Machine::poll_output) until that returns `None`, and sleeps until
/// [`poll_timeout`](Machine::poll_timeout) or the next input, whichever comes first. A timeout is
/// itself an input. `now` never goes back.
pub trait Machine {
    /// Event that the machine handles.
    type Input;
    /// Action that the machine requests from the driver.
    type Output;

    /// Handles an input that occurred at `now`.
    fn handle(&mut self, now: Instant, input: Self::Input);

    /// Returns the next requested action, oldest first.
    fn poll_output(&mut self) -> Option<Self::Output>;

    /// Returns the latest time at which the machine must be woken. A time in the past means at
    /// once.
    fn poll_timeout(&self) -> Option<Instant>;

    /// Panics if the internal state contradicts itself. Debug builds and the simulator call this
    /// each time that a timer of the node expires: see [`assertion`](crate::assertion).
    fn check(&self);
}
