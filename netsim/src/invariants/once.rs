//! Invariant: a worker that is configured with `once` never runs on two hosts at the same time
//! (rule Once).

use super::InvariantChecker;
use crate::engine::event::Host;
use crate::host::simulated_host::SimulatedHost;

impl InvariantChecker {
    pub(crate) fn check_once_start(&mut self, hosts: &[SimulatedHost], host: Host) {
        if let Some(other_host) =
            (0..hosts.len()).find(|other| *other != host && hosts[*other].once_worker.is_running)
        {
            self.fail(&format!(
                "rule Once: host {host} starts the worker while host {other_host} runs it"
            ));
        }
    }
}
