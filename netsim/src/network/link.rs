//! Model of connections, delays and partitions. A connection delivers frames in order, or not at
//! all.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

use baton_base::collect::CollectTree as _;
use baton_base::rng::Rng;
use baton_base::time::Instant;

use crate::engine::event::Host;

/// Id of a connection, never used twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub(crate) struct ConnId(pub(crate) u64);

pub(crate) const ZONES: usize = 3;

/// Pause before TCP first retransmits a lost packet, as in Linux (RFC 6298 allows no less than 1
/// s). It doubles each time, and later frames wait for the packet.
const RETRANSMIT_MIN: Duration = Duration::from_millis(200);

/// Maximum delay of a frame by packet loss alone.
const RETRANSMIT_MAX: Duration = Duration::from_secs(10);

/// Minimum delay of a frame from zone to zone, in microseconds.
pub(crate) type Latency = [[u64; ZONES]; ZONES];

/// One direction of a connection.
#[derive(Debug, Default)]
struct Pipe {
    frames: VecDeque<Vec<u8>>,
    /// Deliveries that came due while the direction was blocked.
    stalled_deliveries: usize,
    last_delivery_at: Instant,
}

#[derive(Debug)]
struct Conn {
    id: ConnId,
    pipes: [Pipe; 2],
}

#[derive(Debug, Default)]
pub(crate) struct SimulatedNetwork {
    /// Connections by the lower host, and then by the higher one.
    conns: Vec<BTreeMap<Host, Conn>>,
    hosts_by_conn: HashMap<ConnId, (Host, Host)>,
    /// Blocked directions, with the number of faults that block each.
    blocked: BTreeMap<(Host, Host), u32>,
    /// Hosts that accept no connections.
    pub(crate) hosts_behind_nat: BTreeSet<Host>,
    latency: Latency,
    /// Lost packets per thousand, on the link of each host.
    loss: BTreeMap<Host, u64>,
    last_conn_id: u64,
}

fn ordered_pair(a: Host, b: Host) -> (Host, Host) {
    (a.min(b), a.max(b))
}

fn pipe_index(from: Host, to: Host) -> usize {
    usize::from(from > to)
}

impl SimulatedNetwork {
    pub(crate) fn new(latency: Latency) -> Self {
        Self { latency, ..Self::default() }
    }

    pub(crate) fn set_loss(&mut self, host: Host, permille: u64) {
        self.loss.insert(host, permille);
    }

    /// Opens a connection. Returns `None` if there is one already.
    pub(crate) fn open(&mut self, a: Host, b: Host) -> Option<ConnId> {
        if self.conn(a, b).is_some() {
            return None;
        }
        self.last_conn_id += 1;
        let id = ConnId(self.last_conn_id);
        let (low, high) = ordered_pair(a, b);
        if self.conns.len() <= low {
            self.conns.resize_with(low + 1, BTreeMap::new);
        }
        self.conns[low].insert(high, Conn { id, pipes: Default::default() });
        self.hosts_by_conn.insert(id, (low, high));
        Some(id)
    }

    pub(crate) fn between(&self, a: Host, b: Host) -> Option<ConnId> {
        self.conn(a, b).map(|conn| conn.id)
    }

    fn conn(&self, a: Host, b: Host) -> Option<&Conn> {
        let (low, high) = ordered_pair(a, b);
        self.conns.get(low)?.get(&high)
    }

    fn conn_mut(&mut self, a: Host, b: Host) -> Option<&mut Conn> {
        let (low, high) = ordered_pair(a, b);
        self.conns.get_mut(low)?.get_mut(&high)
    }

    pub(crate) fn ends_of(&self, id: ConnId) -> Option<(Host, Host)> {
        self.hosts_by_conn.get(&id).copied()
    }

    /// Closes a connection, and drops the frames in transit.
    pub(crate) fn close(&mut self, a: Host, b: Host) -> bool {
        let (low, high) = ordered_pair(a, b);
        let conn = self.conns.get_mut(low).and_then(|conns| conns.remove(&high));
        conn.is_some_and(|conn| self.hosts_by_conn.remove(&conn.id).is_some())
    }

    pub(crate) fn peers_of(&self, host: Host) -> Vec<Host> {
        let lower = (0..host).filter(|other| self.conn(*other, host).is_some());
        let higher = self.conns.get(host).into_iter().flat_map(BTreeMap::keys);
        lower.chain(higher.copied()).collect()
    }

    /// Queues a frame. Returns its delivery time, never before that of the previous frame.
    pub(crate) fn push(
        &mut self,
        now: Instant,
        from: Host,
        to: Host,
        delay: Duration,
        frame: Vec<u8>,
    ) -> Option<(ConnId, Instant)> {
        let conn = self.conn_mut(from, to)?;
        let pipe = &mut conn.pipes[pipe_index(from, to)];
        pipe.frames.push_back(frame);
        pipe.last_delivery_at = pipe.last_delivery_at.max(now.after(delay));
        Some((conn.id, pipe.last_delivery_at))
    }

    /// Returns the next frame of one direction, unless that is blocked.
    pub(crate) fn deliver(&mut self, id: ConnId, from: Host, to: Host) -> Option<Vec<u8>> {
        let is_blocked = self.is_blocked(from, to);
        let conn = self.conn_mut(from, to).filter(|conn| conn.id == id)?;
        let pipe = &mut conn.pipes[pipe_index(from, to)];
        if is_blocked {
            pipe.stalled_deliveries += 1;
            return None;
        }
        pipe.frames.pop_front()
    }

    pub(crate) fn is_blocked(&self, from: Host, to: Host) -> bool {
        self.blocked.contains_key(&(from, to))
    }

    /// Blocks directions. Returns the connections that are affected.
    pub(crate) fn block(&mut self, directions: &[(Host, Host)]) -> Vec<ConnId> {
        for direction in directions {
            *self.blocked.entry(*direction).or_default() += 1;
        }
        let affected_pairs = directions.iter().map(|(a, b)| ordered_pair(*a, *b)).collect_set();
        affected_pairs.into_iter().filter_map(|(a, b)| self.between(a, b)).collect()
    }

    pub(crate) fn connections(&self) -> Vec<ConnId> {
        self.conns.iter().flat_map(BTreeMap::values).map(|conn| conn.id).collect()
    }

    /// Returns whether either direction of a connection is blocked.
    pub(crate) fn is_conn_blocked(&self, id: ConnId) -> bool {
        let is_either_blocked = |(a, b)| self.is_blocked(a, b) || self.is_blocked(b, a);
        self.ends_of(id).is_some_and(is_either_blocked)
    }

    /// Removes one fault from each direction. For each direction that is free now, returns its
    /// connection, its hosts as [from, to], and the number of overdue deliveries.
    pub(crate) fn unblock(
        &mut self,
        directions: &[(Host, Host)],
    ) -> Vec<(ConnId, [Host; 2], usize)> {
        let mut overdue = Vec::new();
        for (from, to) in directions {
            if !self.release_block(*from, *to) {
                continue;
            }
            let Some(conn) = self.conn_mut(*from, *to) else { continue };
            let pipe = &mut conn.pipes[pipe_index(*from, *to)];
            if pipe.stalled_deliveries > 0 {
                overdue.push((
                    conn.id,
                    [*from, *to],
                    core::mem::take(&mut pipe.stalled_deliveries),
                ));
            }
        }
        overdue
    }

    /// Removes one fault from a direction. Returns whether the direction is free now.
    fn release_block(&mut self, from: Host, to: Host) -> bool {
        let Some(fault_count) = self.blocked.get_mut(&(from, to)) else { return false };
        *fault_count -= 1;
        let is_free = *fault_count == 0;
        if is_free {
            self.blocked.remove(&(from, to));
        }
        is_free
    }

    pub(crate) fn is_fully_connected(&self) -> bool {
        self.blocked.is_empty()
    }

    /// Returns the minimum delay of a frame between any two hosts.
    pub(crate) fn min_delay(&self) -> Duration {
        Duration::from_micros(self.latency.iter().flatten().copied().min().unwrap_or_default())
    }

    /// Returns the delay of a frame: latency between the zones, jitter, and retransmissions.
    pub(crate) fn delay(&self, rng: &mut Rng, a: Host, b: Host) -> Duration {
        let base = self.latency[a % ZONES][b % ZONES].max(1);
        let mut delay = Duration::from_micros(base + rng.below(base));
        let loss_of = |host| self.loss.get(&host).copied().unwrap_or_default();
        let loss_permille = loss_of(a) + loss_of(b);
        let mut pause = RETRANSMIT_MIN;
        while loss_permille > 0 && delay < RETRANSMIT_MAX && rng.chance(loss_permille, 1000) {
            delay += pause;
            pause *= 2;
        }
        delay
    }
}
