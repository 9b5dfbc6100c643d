//! Counters of the control frames that hosts send and receive, of their bytes, and of the chunks between zones.

use crate::engine::event::Host;
use crate::network::link::ZONES;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Count {
    pub(crate) frames: u64,
    pub(crate) bytes: u64,
}

impl Count {
    fn add(&mut self, bytes: usize) {
        self.frames += 1;
        self.bytes += bytes as u64;
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Talk {
    pub(crate) sent: Count,
    pub(crate) heard: Count,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Meter {
    hosts: Vec<Talk>,
    /// Chunks that were sent from zone to zone.
    chunks: [[u64; ZONES]; ZONES],
}

impl Meter {
    pub(crate) fn of(hosts: usize) -> Self {
        Self { hosts: vec![Talk::default(); hosts], ..Self::default() }
    }

    pub(crate) fn sent_chunk(&mut self, from: Host, to: Host) {
        self.chunks[from % ZONES][to % ZONES] += 1;
    }

    /// Returns the most chunks that have passed between any two zones, in both directions together.
    pub(crate) fn most_chunks_between_zones(&self) -> u64 {
        let pairs = (0..ZONES).flat_map(|a| (0..a).map(move |b| (a, b)));
        pairs.map(|(a, b)| self.chunks[a][b] + self.chunks[b][a]).max().unwrap_or_default()
    }

    pub(crate) fn sent(&mut self, from: Host, bytes: usize) {
        if let Some(talk) = self.hosts.get_mut(from) {
            talk.sent.add(bytes);
        }
    }

    pub(crate) fn heard(&mut self, to: Host, bytes: usize) {
        if let Some(talk) = self.hosts.get_mut(to) {
            talk.heard.add(bytes);
        }
    }

    pub(crate) fn of_host(&self, host: Host) -> Talk {
        self.hosts.get(host).copied().unwrap_or_default()
    }

    pub(crate) fn sent_by_all(&self) -> u64 {
        self.hosts.iter().map(|talk| talk.sent.frames).sum()
    }

    pub(crate) fn heard_by_all(&self) -> u64 {
        self.hosts.iter().map(|talk| talk.heard.frames).sum()
    }
}
