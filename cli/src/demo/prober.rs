//! Probes the demo's services from outside. It knows only their ports, so its results do not depend
//! on what baton reports.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use baton_users::probe::{self, ProbeSample};

use super::load::loopback;
use super::probe_stats::{DemoProbeResult, ProbeStats};

/// A service that takes longer to respond counts as down.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// Probes the services until it is dropped.
pub struct DemoProber {
    stats: Arc<Mutex<ProbeStats>>,
    _probes: probe::ReadinessProber,
}

impl DemoProber {
    /// Starts probing these local ports.
    pub fn start(ports: Vec<u16>) -> Self {
        let stats = Arc::new(Mutex::new(ProbeStats::new(ports.len())));
        let (shared_stats, addresses) =
            (Arc::clone(&stats), Vec::from_iter(ports.into_iter().map(loopback)));
        let probes = probe::ReadinessProber::start(
            &addresses,
            PROBE_TIMEOUT,
            move |ProbeSample { index, result: response, .. }| {
                let result = response.map_or_else(DemoProbeResult::NotReady, |version| {
                    DemoProbeResult::Ready(format!("{:.80}", version.trim()))
                });
                shared_stats.lock().unwrap_or_else(PoisonError::into_inner).record(
                    index,
                    result,
                    Instant::now(),
                );
            },
        );
        Self { stats, _probes: probes }
    }

    pub fn with_stats<T>(&self, action: impl FnOnce(&mut ProbeStats) -> T) -> T {
        action(&mut self.stats.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
