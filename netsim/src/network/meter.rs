//! Traffic counters: control frames and their bytes for each host, and chunks between zones.

use crate::engine::event::Host;
use crate::network::link::ZONES;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct FrameCount {
    pub(crate) frames: u64,
    pub(crate) bytes: u64,
}

impl FrameCount {
    fn add(&mut self, bytes: usize) {
        self.frames += 1;
        self.bytes += bytes as u64;
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct HostTraffic {
    pub(crate) sent: FrameCount,
    pub(crate) received: FrameCount,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct TrafficMeter {
    hosts: Vec<HostTraffic>,
    /// Chunks that were sent from zone to zone.
    chunks: [[u64; ZONES]; ZONES],
}

impl TrafficMeter {
    pub(crate) fn new(hosts: usize) -> Self {
        Self { hosts: vec![HostTraffic::default(); hosts], ..Self::default() }
    }

    pub(crate) fn record_chunk(&mut self, from: Host, to: Host) {
        self.chunks[from % ZONES][to % ZONES] += 1;
    }

    /// Returns the most chunks that have passed between any two zones, in both directions together.
    pub(crate) fn most_chunks_between_zones(&self) -> u64 {
        let pairs = (0..ZONES).flat_map(|a| (0..a).map(move |b| (a, b)));
        pairs.map(|(a, b)| self.chunks[a][b] + self.chunks[b][a]).max().unwrap_or_default()
    }

    pub(crate) fn record_sent(&mut self, from: Host, bytes: usize) {
        if let Some(traffic) = self.hosts.get_mut(from) {
            traffic.sent.add(bytes);
        }
    }

    pub(crate) fn record_received(&mut self, to: Host, bytes: usize) {
        if let Some(traffic) = self.hosts.get_mut(to) {
            traffic.received.add(bytes);
        }
    }

    pub(crate) fn host_traffic(&self, host: Host) -> HostTraffic {
        self.hosts.get(host).copied().unwrap_or_default()
    }

    pub(crate) fn total_frames_sent(&self) -> u64 {
        self.hosts.iter().map(|traffic| traffic.sent.frames).sum()
    }

    pub(crate) fn total_frames_received(&self) -> u64 {
        self.hosts.iter().map(|traffic| traffic.received.frames).sum()
    }
}
