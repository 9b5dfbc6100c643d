//! Statistics of the prober: which ports are down, how many were down at once, and for how long.

use std::time::{Duration, Instant};

/// State of a port, as seen from outside.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PortState {
    /// Start of the current downtime; `None` while the port is up.
    down_since: Option<Instant>,
    /// A port does not count as down before it has been up once.
    was_ever_up: bool,
    /// Version in the last successful response.
    version: String,
    /// Reason why the last probe failed.
    reason: String,
}

impl PortState {
    /// Returns whether the last probe succeeded.
    pub fn is_up(&self) -> bool {
        self.was_ever_up && self.down_since.is_none()
    }

    pub fn version(&self) -> &str {
        &self.version
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DemoProbeResult {
    /// Holds the version from the response.
    Ready(String),
    /// Holds the reason.
    NotReady(String),
}

/// State and statistics of all ports.
#[derive(Clone, Debug)]
pub struct ProbeStats {
    ports: Vec<PortState>,
    peak_down: usize,
    downtimes: Vec<Duration>,
    first_down_at: Option<Instant>,
    last_up_at: Option<Instant>,
    probes: u64,
}

impl ProbeStats {
    /// Creates empty statistics for `ports` ports.
    pub fn new(ports: usize) -> Self {
        let ports = vec![PortState::default(); ports];
        let (peak_down, downtimes, probes) = (0, Vec::new(), 0);
        Self { ports, peak_down, downtimes, first_down_at: None, last_up_at: None, probes }
    }

    /// Records the result of a probe. `port_index` is an index, not a port number.
    pub fn record(&mut self, port_index: usize, result: DemoProbeResult, at: Instant) {
        self.probes += 1;
        let Some(port) = self.ports.get_mut(port_index) else { return };
        match result {
            DemoProbeResult::Ready(version) => {
                port.was_ever_up = true;
                port.version = version;
                let down_since = port.down_since.take();
                self.last_up_at = down_since.map(|_| at).or(self.last_up_at);
                self.downtimes.extend(down_since.map(|since| at.saturating_duration_since(since)));
            }
            DemoProbeResult::NotReady(reason) => {
                port.reason = reason;
                if port.was_ever_up && port.down_since.is_none() {
                    port.down_since = Some(at);
                    self.first_down_at.get_or_insert(at);
                }
            }
        }
        self.peak_down = self.peak_down.max(self.count_down());
    }

    /// Resets the peak and the downtimes. Ports that are down stay down.
    pub fn start_measurement(&mut self) {
        self.peak_down = self.count_down();
        self.downtimes.clear();
        (self.first_down_at, self.last_up_at) = (None, None);
    }

    /// Returns the time from the first service that went down to the last that came back.
    pub fn rollout_duration(&self) -> Option<Duration> {
        Some(self.last_up_at?.saturating_duration_since(self.first_down_at?))
    }

    pub fn ports(&self) -> &[PortState] {
        &self.ports
    }

    /// Returns how many ports are down now. Ports that were never up do not count.
    pub fn count_down(&self) -> usize {
        self.ports.iter().filter(|port| port.down_since.is_some()).count()
    }

    /// Returns the maximum number of ports that were down at the same moment.
    pub fn peak_down(&self) -> usize {
        self.peak_down
    }

    /// Returns how many ports are up with this version.
    pub fn count_on_version(&self, version: &str) -> usize {
        self.ports.iter().filter(|port| port.is_up() && port.version == version).count()
    }

    pub fn probes(&self) -> u64 {
        self.probes
    }

    /// Returns the median of the completed downtimes; `None` if there was none.
    pub fn median_downtime(&self) -> Option<Duration> {
        let mut sorted = self.downtimes.clone();
        sorted.sort_unstable();
        sorted.get(sorted.len() / 2).copied()
    }

    /// Returns why ports are not up, for an error message.
    pub fn failure_reasons(&self) -> Vec<String> {
        let down_ports = self.ports.iter().enumerate().filter(|(_, port)| !port.is_up());
        down_ports.map(|(n, port)| format!("n{}: {}", n + 1, port.reason)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn up() -> DemoProbeResult {
        DemoProbeResult::Ready("v1".into())
    }

    fn down() -> DemoProbeResult {
        DemoProbeResult::NotReady("refused".into())
    }

    #[test]
    fn peak_counts_only_ports_that_are_down_together() {
        let at = Instant::now();
        let mut stats = ProbeStats::new(3);
        (0..3).for_each(|port| stats.record(port, up(), at));
        stats.record(0, down(), at);
        stats.record(0, up(), at);
        stats.record(1, down(), at);
        assert_eq!(stats.peak_down(), 1, "one after the other is one at once");
        stats.record(2, down(), at);
        stats.record(2, down(), at);
        assert_eq!((stats.count_down(), stats.peak_down()), (2, 2));
        stats.record(1, up(), at);
        stats.record(2, up(), at);
        assert_eq!((stats.count_down(), stats.peak_down()), (0, 2), "the worst is kept");
    }

    #[test]
    fn a_port_that_was_never_up_is_not_down_and_not_up() {
        let mut stats = ProbeStats::new(2);
        stats.record(0, down(), Instant::now());
        assert_eq!((stats.count_down(), stats.count_on_version("v1")), (0, 0));
        assert_eq!(stats.failure_reasons().len(), 2);
    }

    #[test]
    fn new_measurement_resets_the_peak_to_the_ports_still_down() {
        let at = Instant::now();
        let mut stats = ProbeStats::new(3);
        (0..3).for_each(|port| stats.record(port, up(), at));
        (0..2).for_each(|port| stats.record(port, down(), at));
        stats.record(0, up(), at);
        stats.start_measurement();
        assert_eq!(stats.peak_down(), 1);
    }

    #[test]
    fn downtime_lasts_from_first_failure_to_next_success() {
        let at = Instant::now();
        let mut stats = ProbeStats::new(1);
        let later = |ms| at + Duration::from_millis(ms);
        stats.record(0, up(), at);
        assert_eq!(stats.median_downtime(), None);
        stats.record(0, down(), later(100));
        stats.record(0, down(), later(200));
        stats.record(0, DemoProbeResult::Ready("v2".into()), later(450));
        assert_eq!(stats.median_downtime(), Some(Duration::from_millis(350)));
        assert_eq!((stats.count_on_version("v1"), stats.count_on_version("v2")), (0, 1));
        stats.record(0, down(), later(900));
        stats.record(0, up(), later(1100));
        assert_eq!(stats.rollout_duration(), Some(Duration::from_millis(1000)));
        stats.start_measurement();
        assert_eq!((stats.rollout_duration(), stats.median_downtime()), (None, None));
    }
}
