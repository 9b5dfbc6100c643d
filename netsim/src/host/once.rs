//! Worker with `once`, as a host has it. It survives its daemon, and not its machine.

use core::time::Duration;

use baton_protocol::node::Input;
use baton_rollout::agent::worker_limits::WorkerLimits;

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
    /// Takes an order of the daemon. The worker starts at the earliest moment, and stops late.
    pub(crate) fn limit_workers(&mut self, host: Host, limits: WorkerLimits) {
        self.note(&format!("host {host} workers {limits:?}"));
        let worker = &mut self.hosts[host].once;
        worker.limits = limits;
        if limits.allows_once() && !core::mem::replace(&mut worker.is_running, true) {
            self.tally.record("worker with once started");
            self.checker.check_once_start(&self.hosts, host);
        }
        let (delay, daemon_run) = (self.random_up_to(STOP_DELAY_MAX), self.hosts[host].daemon_run);
        self.schedule_in(
            delay,
            Event::Daemon(host, DaemonEvent::WorkersLimited { daemon_run, order: limits }),
        );
    }

    /// Completes an order, unless another one has replaced it.
    pub(crate) fn workers_limited(&mut self, host: Host, limits: WorkerLimits) -> Option<Input> {
        let worker = Some(&mut self.hosts[host].once).filter(|worker| worker.limits == limits)?;
        worker.is_running &= limits.allows_once();
        Some(Input::WorkersLimited(group(), limits))
    }
}
