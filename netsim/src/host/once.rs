//! Worker with `once`, as a host has it. It survives its daemon, and not its machine.

use core::time::Duration;

use baton_protocol::node::Input;
use baton_rollout::agent::worker_limits::WorkerLimits;

use crate::engine::daemon_events::News;
use crate::engine::event::{Event, Host};
use crate::engine::world::World;
use crate::run::mesh::group;

/// Longest time that the worker needs to finish its job.
const STOPS_WITHIN: Duration = Duration::from_secs(8);

/// State of the worker on one host.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct OnceWorker {
    pub(crate) is_running: bool,
    order: WorkerLimits,
}

impl World {
    /// Takes an order of the daemon. The worker starts at the earliest moment, and stops late.
    pub(crate) fn limit_workers(&mut self, host: Host, order: WorkerLimits) {
        self.note(&format!("host {host} workers {order:?}"));
        let worker = &mut self.hosts[host].once;
        worker.order = order;
        if order.allows_once() && !core::mem::replace(&mut worker.is_running, true) {
            self.tally.happened("worker with once started");
            self.judge.once_starts(&self.hosts, host);
        }
        let (delay, daemon_run) = (self.within(STOPS_WITHIN), self.hosts[host].daemon_run);
        self.after(delay, Event::News(host, News::WorkersLimited { daemon_run, order }));
    }

    /// Completes an order, unless another one has replaced it.
    pub(crate) fn workers_limited(&mut self, host: Host, order: WorkerLimits) -> Option<Input> {
        let worker = Some(&mut self.hosts[host].once).filter(|worker| worker.order == order)?;
        worker.is_running &= order.allows_once();
        Some(Input::WorkersLimited(group(), order))
    }
}
