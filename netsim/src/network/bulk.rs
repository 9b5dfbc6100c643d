//! Bandwidth model for chunk transfers. Each pair of hosts sends its chunks one at a time. All
//! pairs share the links with max-min fairness, which is what many TCP flows converge to.

use core::cmp::Reverse;
use core::time::Duration;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};

use baton_base::time::Instant;
use baton_mesh::swarm::ObjectId;

use crate::engine::event::Host;
use crate::network::link::ConnId;

/// Default capacity of a link in bytes per millisecond, each way: about 160 Mbit/s.
pub(crate) const LINK_BYTES_PER_MS: u64 = 20_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Transfer {
    pub(crate) conn: ConnId,
    pub(crate) object: ObjectId,
    pub(crate) index: u32,
    /// Data still to be sent, in thousandths of a byte.
    remaining: u64,
}

impl Transfer {
    pub(crate) fn new(conn: ConnId, object: ObjectId, index: u32, bytes: u32) -> Self {
        Self { conn, object, index, remaining: u64::from(bytes) * 1000 }
    }
}

/// Transfers from one host to another. Only the first is in progress.
#[derive(Debug, Default)]
struct TransferQueue {
    queue: VecDeque<Transfer>,
    /// Bytes per millisecond.
    rate: u64,
}

#[derive(Debug)]
pub(crate) struct BulkTransfers {
    /// Default capacity of each link in bytes per millisecond, each way.
    pub(crate) default_capacity: u64,
    queues: BTreeMap<(Host, Host), TransferQueue>,
    /// Capacity of links that are slower than others.
    slow_links: BTreeMap<Host, u64>,
    /// Throughput that packet loss leaves on a link.
    lossy_links: BTreeMap<Host, u64>,
    advanced_at: Instant,
    /// Interval at which the bandwidth is reallocated. Transfers that start or end in between wait
    /// for the next reallocation. `None` reallocates at each change.
    pub(crate) interval: Option<Duration>,
    is_tick_scheduled: bool,
    /// Number of the current bandwidth allocation. Events of earlier allocations are ignored.
    version: u64,
}

impl Default for BulkTransfers {
    fn default() -> Self {
        Self {
            default_capacity: LINK_BYTES_PER_MS,
            queues: BTreeMap::new(),
            slow_links: BTreeMap::new(),
            lossy_links: BTreeMap::new(),
            advanced_at: Instant::ZERO,
            interval: None,
            is_tick_scheduled: false,
            version: 0,
        }
    }
}

impl BulkTransfers {
    pub(crate) fn push(&mut self, from: Host, to: Host, transfer: Transfer) {
        self.queues.entry((from, to)).or_default().queue.push_back(transfer);
    }

    pub(crate) fn cancel(&mut self, from: Host, to: Host, object: ObjectId, index: u32) {
        if let Some(way) = self.queues.get_mut(&(from, to)) {
            way.queue.retain(|it| (it.object, it.index) != (object, index));
        }
    }

    /// Drops all transfers between two hosts.
    pub(crate) fn forget(&mut self, a: Host, b: Host) {
        self.queues.remove(&(a, b));
        self.queues.remove(&(b, a));
    }

    pub(crate) fn set_link(&mut self, host: Host, bytes_per_ms: u64) {
        self.slow_links.insert(host, bytes_per_ms);
    }

    pub(crate) fn set_loss(&mut self, host: Host, permille: u64) {
        match permille {
            0 => self.lossy_links.remove(&host),
            _ => self.lossy_links.insert(host, throughput_under_loss(permille)),
        };
    }

    /// Advances all transfers to `now`, and returns the chunks that were sent completely.
    pub(crate) fn advance(&mut self, now: Instant) -> Vec<(Host, Host, Transfer)> {
        let passed = now.since(self.advanced_at);
        if self.is_tick_scheduled && self.interval.is_some_and(|every| passed < every) {
            return Vec::new();
        }
        self.is_tick_scheduled = false;
        let micros = u64::try_from(passed.as_micros()).unwrap_or(u64::MAX);
        self.advanced_at = now;
        let mut sent = Vec::new();
        for ((from, to), way) in &mut self.queues {
            let mut moved = way.rate.saturating_mul(micros);
            while let Some(first) = way.queue.front_mut() {
                let step = first.remaining.min(moved);
                (first.remaining, moved) = (first.remaining - step, moved - step);
                if first.remaining > 0 {
                    break;
                }
                sent.extend(way.queue.pop_front().map(|transfer| (*from, *to, transfer)));
            }
        }
        self.queues.retain(|_, way| !way.queue.is_empty());
        sent
    }

    /// Reallocates the bandwidth. Returns the number of the new allocation, and when to advance the
    /// transfers next.
    pub(crate) fn reallocate(
        &mut self,
        blocked: impl Fn(Host, Host) -> bool,
    ) -> Option<(u64, Duration)> {
        if self.interval.is_some() && self.is_tick_scheduled {
            return None;
        }
        self.version += 1;
        for way in self.queues.values_mut() {
            way.rate = 0;
        }
        let open = self.queues.keys().copied().filter(|(from, to)| !blocked(*from, *to));
        let open: Vec<_> = open.collect();
        for (ends, rate) in open.iter().zip(max_min_rates(&open, |host| self.capacity(host))) {
            if let Some(way) = self.queues.get_mut(ends) {
                way.rate = rate;
            }
        }
        if let Some(every) = self.interval.filter(|_| !self.queues.is_empty()) {
            self.is_tick_scheduled = true;
            return Some((self.version, every));
        }
        let moving = self.queues.values().filter(|way| way.rate > 0);
        let micros = moving.filter_map(|way| Some(way.queue.front()?.remaining.div_ceil(way.rate)));
        micros.min().map(|micros| (self.version, Duration::from_micros(micros)))
    }

    pub(crate) fn is_current(&self, version: u64) -> bool {
        self.version == version
    }

    fn capacity(&self, host: Host) -> u64 {
        let slower =
            |of: &BTreeMap<Host, u64>| of.get(&host).copied().unwrap_or(self.default_capacity);
        slower(&self.slow_links).min(slower(&self.lossy_links))
    }
}

/// Returns the TCP throughput of a link with this packet loss: 1.22 MSS / (RTT √p) for each flow
/// (Mathis et al., 1997), with 1460 bytes, 20 ms, and four flows.
fn throughput_under_loss(permille: u64) -> u64 {
    let inverse = 1000.0 / permille as f64;
    (4.0 * 1.22 * 1460.0 / 20.0 * inverse.sqrt()) as u64
}

/// Direction of a host's link: capacity that is not assigned yet, and the flows that share it.
#[derive(Clone, Copy, Debug, Default)]
struct LinkDirection {
    left: u64,
    flows: u64,
}

impl LinkDirection {
    fn share(&self) -> u64 {
        self.left.checked_div(self.flows).unwrap_or(u64::MAX).max(1)
    }
}

/// Returns the max-min fair rate of each of the `flows`, by progressive filling (Bertsekas and
/// Gallager, Data Networks, 6.5.2). The link with the smallest share per flow fixes the rates of
/// its flows. The step then repeats with the remaining capacity.
fn max_min_rates(flows: &[(Host, Host)], link: impl Fn(Host) -> u64) -> Vec<u64> {
    let hosts = flows.iter().map(|(from, to)| from.max(to) + 1).max().unwrap_or_default();
    // Even indexes are uplinks, odd ones are downlinks.
    let ends =
        |flow: usize| flows.get(flow).map(|(from, to)| [from * 2, to * 2 + 1]).unwrap_or_default();
    let mut sides = vec![LinkDirection::default(); hosts * 2];
    let mut members = vec![Vec::new(); hosts * 2];
    for flow in 0..flows.len() {
        for side in ends(flow) {
            sides[side].flows += 1;
            members[side].push(flow);
        }
    }
    for (at, side) in sides.iter_mut().enumerate().filter(|(_, side)| side.flows > 0) {
        side.left = link(at / 2);
    }
    let used = (0..sides.len()).filter(|side| sides[*side].flows > 0);
    let mut tightest: BinaryHeap<_> =
        used.map(|side| Reverse((sides[side].share(), side))).collect();
    let mut rates = vec![0; flows.len()];
    while let Some(Reverse((rate, side))) = tightest.pop() {
        if sides[side].flows == 0 {
            continue;
        }
        // The entry is outdated: a share grows when others are settled. Queue it again.
        if sides[side].share() != rate {
            tightest.push(Reverse((sides[side].share(), side)));
            continue;
        }
        for flow in core::mem::take(&mut members[side]) {
            if rates[flow] > 0 {
                continue;
            }
            rates[flow] = rate;
            for end in ends(flow) {
                sides[end].left = sides[end].left.saturating_sub(rate);
                sides[end].flows -= 1;
            }
        }
    }
    rates
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bottlenecked_flow_leaves_its_unused_share_to_other_flows() {
        // Host 0 sends to hosts 1, 2 and 3. Host 3 has a tenth of the others' link.
        let flows = vec![(0, 1), (0, 2), (0, 3)];
        let rates = max_min_rates(&flows, |host| if host == 3 { 100 } else { 1000 });
        assert_eq!(rates, [450, 450, 100]);
    }

    #[test]
    fn more_packet_loss_makes_a_link_slower() {
        let mut bulk = BulkTransfers::default();
        let rate = |bulk: &mut BulkTransfers, permille| {
            bulk.set_loss(1, permille);
            bulk.capacity(1)
        };
        assert_eq!(rate(&mut bulk, 0), LINK_BYTES_PER_MS);
        assert_eq!(rate(&mut bulk, 10), 3562);
        assert_eq!(rate(&mut bulk, 250), 712);
        bulk.set_link(1, 100);
        assert_eq!(rate(&mut bulk, 10), 100);
    }

    #[test]
    fn two_senders_share_the_link_of_their_receiver() {
        assert_eq!(max_min_rates(&[(0, 2), (1, 2), (1, 3)], |_| 1000), [500, 500, 500]);
    }
}
