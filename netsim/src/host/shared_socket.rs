//! Start of an instance on a shared socket, where the old instance answers the probes until the new
//! one accepts connections.
//!
//! The model covers only the case that the invariant Warm-up covers: a start that follows a trial
//! start (on a private socket, hidden from users) under the same daemon, and takes no longer than
//! the trial. After any other start, each probe reaches the instance that it is meant for.

use core::time::Duration;

use baton_agent::service::ServiceEvent;
use baton_base::id::ReleaseId;
use baton_base::slot::Slot;
use baton_base::time::Instant;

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
    /// `random_delay`.
    ///
    /// The warm-up is given virtual time and not the host's time, because its clock does not count
    /// while a machine sleeps.
    pub(crate) fn started_on_socket(
        &mut self,
        now: Instant,
        slot: Slot,
        random_delay: Duration,
    ) -> Duration {
        let is_tracked_by_daemon = self.shares_socket() && self.daemon.is_some();
        let instance = self.instance_mut(slot);
        let Some(release) = instance.release().filter(|_| is_tracked_by_daemon) else {
            return random_delay;
        };
        if instance.is_hidden {
            instance.warm_up.on_trial_started(now);
            instance.socket_start = SocketStart::Trial(release, random_delay);
            return random_delay;
        }
        instance.warm_up.on_started_for_users(now);
        match core::mem::take(&mut instance.socket_start) {
            SocketStart::Trial(trial_release, trial_duration) if trial_release == release => {
                instance.socket_start = SocketStart::Warming;
                random_delay.min(trial_duration)
            }
            _ => random_delay,
        }
    }

    /// Probes an instance. Returns the result that its runtime reports, if any.
    pub(crate) fn probe(&mut self, now: Instant, slot: Slot) -> Option<ServiceEvent> {
        let other_instance = self.instance(slot.other());
        let other_accepts = other_instance.is_ready() && !other_instance.is_hidden;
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
            instance.warm_up.on_probe_passed(now);
        }
        Some(result)
    }
}
