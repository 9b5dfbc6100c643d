//! Invariant: when its machine shuts down, a service stops only after its balancer has stopped
//! sending to it, and after its requests are answered or have had `drain.timeout` (rule Shutdown).

use core::time::Duration;

use baton_agent::shutdown::REASON;

use super::InvariantChecker;
use crate::engine::event::Host;
use crate::run::mesh::DRAIN_TIMEOUT;

/// Situation in which an instance stops.
pub(crate) struct ShutdownStop {
    /// Time since the shutdown began, by the clock of the host.
    pub(crate) elapsed: Duration,
    /// Whether the balancer sends requests to the instance.
    pub(crate) gets_traffic: bool,
    /// Whether a request waits for its answer.
    pub(crate) is_busy: bool,
}

impl InvariantChecker {
    /// Checks an instance that `host` stops because it shuts down.
    pub(crate) fn check_shutdown_stop(&mut self, host: Host, stop: &ShutdownStop) {
        let ShutdownStop { elapsed, gets_traffic, is_busy } = *stop;
        let harm = match (gets_traffic, is_busy && elapsed < DRAIN_TIMEOUT) {
            (true, _) => "the balancer still sends to it",
            (false, true) => "a request waits for its answer",
            (false, false) => return,
        };
        self.fail(&format!("rule Shutdown: host {host} stops after {elapsed:?}, and {harm}"));
    }
}

/// Checks that a server does not report the shutdown of its machine as a failure of the release.
pub(super) fn check_failure(host: Host, reason: &str) -> Result<(), String> {
    match reason.contains(REASON) {
        true => Err(format!(
            "rule Shutdown: host {host} reports its shutdown as a failure of its release"
        )),
        false => Ok(()),
    }
}
