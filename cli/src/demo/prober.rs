//! Prober: knows only ports, and judges readiness from outside.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use baton_users::probe::{self, ProbeSample};

use super::load::loopback;
use super::probe_stats::{DemoProbeResult, ProbeStats};

/// Time after which a service that has not answered counts as down.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// Prober that runs until this value is dropped.
pub struct DemoProber {
    stats: Arc<Mutex<ProbeStats>>,
    _probes: probe::ReadinessProber,
}

impl DemoProber {
    /// Starts to probe these ports of this host.
    pub fn start(ports: Vec<u16>) -> Self {
        let stats = Arc::new(Mutex::new(ProbeStats::new(ports.len())));
        let (shared, addresses) =
            (Arc::clone(&stats), Vec::from_iter(ports.into_iter().map(loopback)));
        let probes = probe::ReadinessProber::start(
            &addresses,
            PROBE_TIMEOUT,
            move |ProbeSample { index, result: answer, .. }| {
                let result = answer.map_or_else(DemoProbeResult::NotReady, |version| {
                    DemoProbeResult::Ready(format!("{:.80}", version.trim()))
                });
                shared.lock().unwrap_or_else(PoisonError::into_inner).record(
                    index,
                    result,
                    Instant::now(),
                );
            },
        );
        Self { stats, _probes: probes }
    }

    /// Gives access to the results so far.
    pub fn with_stats<T>(&self, view: impl FnOnce(&mut ProbeStats) -> T) -> T {
        view(&mut self.stats.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
