//! Model of a worker with `once`, which may run on only one host of a group. It survives a crash of
//! its daemon, but not of its machine.

use core::time::Duration;

use baton_protocol::node::Input;
use baton_rollout::worker::state::WorkerLimits;

use crate::engine::daemon_events::DaemonEvent;
use crate::engine::event::{Event, Host};
use crate::engine::world::World;
use crate::run::mesh::group;

/// Longest time that the worker needs to finish its job.
const STOP_DELAY_MAX: Duration = Duration::from_secs(8);

/// State of the worker on one host.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct OnceWorker {
    pub(crate) is_running: bool,
    limits: WorkerLimits,
}

impl World {
    /// Applies the daemon's worker limits. The worker starts as early as possible, and stops late.
    pub(crate) fn limit_workers(&mut self, host: Host, limits: WorkerLimits) {
        self.note(&format!("host {host} workers {limits:?}"));
        let worker = &mut self.hosts[host].once_worker;
        worker.limits = limits;
        if limits.allows_once() && !core::mem::replace(&mut worker.is_running, true) {
            self.tally.record("worker with once started");
            self.checker.check_once_start(&self.hosts, host);
        }
        let (delay, daemon_run) = (self.random_up_to(STOP_DELAY_MAX), self.hosts[host].daemon_run);
        self.schedule_in(
            delay,
            Event::Daemon(host, DaemonEvent::WorkersLimited { daemon_run, limits }),
        );
    }

    /// Finishes applying the limits, unless newer ones have replaced them.
    pub(crate) fn workers_limited(&mut self, host: Host, limits: WorkerLimits) -> Option<Input> {
        let worker =
            Some(&mut self.hosts[host].once_worker).filter(|worker| worker.limits == limits)?;
        worker.is_running &= limits.allows_once();
        Some(Input::WorkersLimited(group(), limits))
    }
}
