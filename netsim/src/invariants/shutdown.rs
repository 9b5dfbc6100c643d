//! Rule Shutdown: when its machine shuts down, a service stops only after its balancer has stopped
//! sending to it, and after its requests are answered or have had `drain.timeout`.

use core::time::Duration;

use baton_rollout::agent::shutdown::REASON;

use super::InvariantChecker;
use crate::engine::event::Host;
use crate::run::mesh::DRAIN_TIMEOUT;

/// Situation in which an instance stops.
pub(crate) struct ShutdownStop {
    /// Time since the shutdown began, by the clock of the host.
    pub(crate) after: Duration,
    /// Whether the balancer sends requests to the instance.
    pub(crate) is_sent_to: bool,
    /// Whether a request waits for its answer.
    pub(crate) is_busy: bool,
}

impl InvariantChecker {
    /// Checks an instance that `host` stops because it shuts down.
    pub(crate) fn check_shutdown_stop(&mut self, host: Host, stop: &ShutdownStop) {
        let ShutdownStop { after, is_sent_to, is_busy } = *stop;
        let harm = match (is_sent_to, is_busy && after < DRAIN_TIMEOUT) {
            (true, _) => "the balancer still sends to it",
            (false, true) => "a request waits for its answer",
            (false, false) => return,
        };
        self.fail(&format!("rule Shutdown: host {host} stops after {after:?}, and {harm}"));
    }
}

/// Checks that a holder does not blame its release for the shutdown of its machine.
pub(super) fn check_failure(host: Host, reason: &str) -> Result<(), String> {
    match reason.contains(REASON) {
        true => Err(format!(
            "rule Shutdown: host {host} reports its shutdown as a failure of its release"
        )),
        false => Ok(()),
    }
}
