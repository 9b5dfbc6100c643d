//! Start of an instance on a shared socket, where the old instance answers the probes until the new
//! one accepts connections.
//!
//! The model covers only the case that rule Warm-up promises: a start that follows a trial start
//! under the same daemon, and takes no longer than the trial. After any other start, each probe
//! reaches the instance that it is meant for.

use core::time::Duration;

use baton_base::id::ReleaseId;
use baton_base::time::Instant;
use baton_rollout::agent::service::ServiceEvent;
use baton_rollout::slot::Slot;

use crate::host::service::ProcessState;
use crate::host::simulated_host::SimulatedHost;

/// Progress of the instance in one slot toward the shared socket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum SocketStart {
    /// The instance answers its own probes.
    #[default]
    Answering,
    /// The instance runs on a private socket for a trial, and needs this time to get ready there.
    Trial(ReleaseId, Duration),
    /// The instance has started on the shared socket, and accepts no connection yet.
    Warming,
}

impl SimulatedHost {
    /// Records that a process has started. Returns the time until it accepts connections, at most
    /// `drawn`.
    ///
    /// The warm-up is given virtual time and not the host's time, because its clock does not count
    /// while a machine sleeps.
    pub(crate) fn started_on_socket(
        &mut self,
        now: Instant,
        slot: Slot,
        drawn: Duration,
    ) -> Duration {
        let is_seen = self.shares_socket() && self.daemon.is_some();
        let instance = self.instance_mut(slot);
        let Some(release) = instance.release().filter(|_| is_seen) else { return drawn };
        if instance.is_hidden {
            instance.warm_up.started_trial(now);
            instance.socket_start = SocketStart::Trial(release, drawn);
            return drawn;
        }
        instance.warm_up.started_for_users(now);
        match core::mem::take(&mut instance.socket_start) {
            SocketStart::Trial(tried, needed) if tried == release => {
                instance.socket_start = SocketStart::Warming;
                drawn.min(needed)
            }
            _ => drawn,
        }
    }

    /// Probes an instance. Returns the result that its runtime reports, if any.
    pub(crate) fn probe(&mut self, now: Instant, slot: Slot) -> Option<ServiceEvent> {
        let other = self.instance(slot.other());
        let other_accepts = other.is_ready() && !other.is_hidden;
        let is_shutting_down = self.shutdown.is_some();
        let instance = self.instance_mut(slot);
        let result = match (instance.socket_start, instance.process) {
            (SocketStart::Warming, ProcessState::Running { .. }) if other_accepts => {
                ServiceEvent::Probed(Ok(()))
            }
            _ => instance.probe()?,
        };
        if is_shutting_down || !instance.warm_up.trusts_probe(now) {
            return None;
        }
        if result == ServiceEvent::Probed(Ok(())) {
            instance.warm_up.passed_probe(now);
        }
        Some(result)
    }
}
