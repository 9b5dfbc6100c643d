//! Bandwidth model for chunk transfers. Each pair of hosts sends its chunks one at a time. All
//! pairs share the links with max-min fairness, which is what many TCP flows converge to.

use core::cmp::Reverse;
use core::time::Duration;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};

use baton_base::id::ReleaseId;
use baton_base::time::Instant;
use baton_mesh::chunk::ChunkSet;
use baton_mesh::swarm::ObjectId;

use crate::engine::event::Host;
use crate::network::link::ConnId;

/// Default capacity of a link in bytes per millisecond, each way: about 160 Mbit/s.
pub(crate) const LINK_BYTES_PER_MS: u64 = 20_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Transfer {
    pub(crate) conn: ConnId,
    pub(crate) object: ObjectId,
    pub(crate) chunks: ChunkSet,
    pub(crate) wire_bytes: u32,
    /// Base of the patch, if the chunks travel as one.
    pub(crate) patch_base: Option<ReleaseId>,
    /// Data still to be sent, in thousandths of a byte.
    remaining: u64,
}

impl Transfer {
    pub(crate) fn new(
        conn: ConnId,
        object: ObjectId,
        chunks: ChunkSet,
        bytes: u32,
        patch_base: Option<ReleaseId>,
    ) -> Self {
        Self {
            conn,
            object,
            chunks,
            wire_bytes: bytes,
            patch_base,
            remaining: u64::from(bytes) * 1000,
        }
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
    /// Whether releases share no content, so that patches save nothing.
    pub(crate) are_releases_unrelated: bool,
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
            are_releases_unrelated: false,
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
    /// Returns the factor by which a patch is smaller than its chunks.
    pub(crate) fn patch_ratio(&self) -> u32 {
        if self.are_releases_unrelated { 1 } else { 4 }
    }

    pub(crate) fn push(&mut self, from: Host, to: Host, transfer: Transfer) {
        self.queues.entry((from, to)).or_default().queue.push_back(transfer);
    }

    pub(crate) fn cancel(&mut self, from: Host, to: Host, object: ObjectId, chunks: ChunkSet) {
        if let Some(pair) = self.queues.get_mut(&(from, to)) {
            pair.queue.retain(|it| (it.object, it.chunks) != (object, chunks));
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
        let elapsed = now.since(self.advanced_at);
        if self.is_tick_scheduled && self.interval.is_some_and(|interval| elapsed < interval) {
            return Vec::new();
        }
        self.is_tick_scheduled = false;
        let micros = u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX);
        self.advanced_at = now;
        let mut sent = Vec::new();
        for ((from, to), pair) in &mut self.queues {
            // Bytes per millisecond times microseconds gives thousandths of a byte.
            let mut budget = pair.rate.saturating_mul(micros);
            while let Some(first) = pair.queue.front_mut() {
                let step = first.remaining.min(budget);
                (first.remaining, budget) = (first.remaining - step, budget - step);
                if first.remaining > 0 {
                    break;
                }
                sent.extend(pair.queue.pop_front().map(|transfer| (*from, *to, transfer)));
            }
        }
        self.queues.retain(|_, pair| !pair.queue.is_empty());
        sent
    }

    /// Reallocates the bandwidth. Returns the number of the new allocation, and when to advance the
    /// transfers next.
    pub(crate) fn reallocate(
        &mut self,
        is_blocked: impl Fn(Host, Host) -> bool,
    ) -> Option<(u64, Duration)> {
        if self.interval.is_some() && self.is_tick_scheduled {
            return None;
        }
        self.version += 1;
        for pair in self.queues.values_mut() {
            pair.rate = 0;
        }
        let unblocked_pairs =
            self.queues.keys().copied().filter(|(from, to)| !is_blocked(*from, *to));
        let unblocked_pairs: Vec<_> = unblocked_pairs.collect();
        for (ends, rate) in
            unblocked_pairs.iter().zip(max_min_rates(&unblocked_pairs, |host| self.capacity(host)))
        {
            if let Some(pair) = self.queues.get_mut(ends) {
                pair.rate = rate;
            }
        }
        if let Some(interval) = self.interval.filter(|_| !self.queues.is_empty()) {
            self.is_tick_scheduled = true;
            return Some((self.version, interval));
        }
        let active_queues = self.queues.values().filter(|pair| pair.rate > 0);
        let micros = active_queues
            .filter_map(|pair| Some(pair.queue.front()?.remaining.div_ceil(pair.rate)));
        micros.min().map(|micros| (self.version, Duration::from_micros(micros)))
    }

    pub(crate) fn is_current(&self, version: u64) -> bool {
        self.version == version
    }

    fn capacity(&self, host: Host) -> u64 {
        let capacity_in = |limits: &BTreeMap<Host, u64>| {
            limits.get(&host).copied().unwrap_or(self.default_capacity)
        };
        capacity_in(&self.slow_links).min(capacity_in(&self.lossy_links))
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
    remaining_capacity: u64,
    flow_count: u64,
}

impl LinkDirection {
    fn share(&self) -> u64 {
        self.remaining_capacity.checked_div(self.flow_count).unwrap_or(u64::MAX).max(1)
    }
}

/// Returns the max-min fair rate of each of the `flows`, by progressive filling (Bertsekas and
/// Gallager, Data Networks, 6.5.2). The link with the smallest share per flow fixes the rates of
/// its flows. The step then repeats with the remaining capacity.
fn max_min_rates(flows: &[(Host, Host)], link_capacity: impl Fn(Host) -> u64) -> Vec<u64> {
    let host_count = flows.iter().map(|(from, to)| from.max(to) + 1).max().unwrap_or_default();
    // Even indexes are uplinks, odd ones are downlinks.
    let directions_of =
        |flow: usize| flows.get(flow).map(|(from, to)| [from * 2, to * 2 + 1]).unwrap_or_default();
    let mut directions = vec![LinkDirection::default(); host_count * 2];
    let mut flows_by_direction = vec![Vec::new(); host_count * 2];
    for flow in 0..flows.len() {
        for direction in directions_of(flow) {
            directions[direction].flow_count += 1;
            flows_by_direction[direction].push(flow);
        }
    }
    for (index, direction) in
        directions.iter_mut().enumerate().filter(|(_, direction)| direction.flow_count > 0)
    {
        direction.remaining_capacity = link_capacity(index / 2);
    }
    let used_directions =
        (0..directions.len()).filter(|direction| directions[*direction].flow_count > 0);
    let mut by_smallest_share: BinaryHeap<_> = used_directions
        .map(|direction| Reverse((directions[direction].share(), direction)))
        .collect();
    let mut rates = vec![0; flows.len()];
    while let Some(Reverse((rate, direction))) = by_smallest_share.pop() {
        if directions[direction].flow_count == 0 {
            continue;
        }
        // The entry is outdated: a share grows when others are settled. Queue it again.
        if directions[direction].share() != rate {
            by_smallest_share.push(Reverse((directions[direction].share(), direction)));
            continue;
        }
        for flow in core::mem::take(&mut flows_by_direction[direction]) {
            if rates[flow] > 0 {
                continue;
            }
            rates[flow] = rate;
            for flow_direction in directions_of(flow) {
                directions[flow_direction].remaining_capacity =
                    directions[flow_direction].remaining_capacity.saturating_sub(rate);
                directions[flow_direction].flow_count -= 1;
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
