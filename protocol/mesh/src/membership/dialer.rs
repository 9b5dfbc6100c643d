//! Decides when an address may be dialed again.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use crate::membership::NodeAddress;
use baton_base::backoff::Backoff;
use baton_base::rng::Rng;
use baton_base::time::Instant;

/// Backoff after failed dials. A member is never given up on, and should not have to wait long when
/// it is back. One attempt every eight seconds costs next to nothing.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(8));

/// Timeout after which a dial without a result counts as failed.
const DIAL_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum number of addresses whose history is kept: far more than a node ever dials at a time.
const ADDRESSES_MAX: usize = 4096;

/// Maximum number of remembered addresses that lead to this node itself.
const LOCAL_ADDRESSES_MAX: usize = 64;

#[derive(Clone, Copy, Debug)]
struct DialHistory {
    backoff: Backoff,
    not_before: Instant,
}

/// Dial history of each address.
#[derive(Debug)]
pub(super) struct Dialer {
    history: BTreeMap<NodeAddress, DialHistory>,
    in_flight: BTreeMap<NodeAddress, Instant>,
    local_addresses: BTreeSet<NodeAddress>,
    rng: Rng,
}

impl Dialer {
    pub(super) fn new(rng: Rng) -> Self {
        Self {
            history: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            local_addresses: BTreeSet::new(),
            rng,
        }
    }

    /// Returns the number of dials without a result yet.
    pub(super) fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// Returns whether `address` may be dialed now. If so, counts it as dialed.
    pub(super) fn try_start_dial(&mut self, now: Instant, address: &NodeAddress) -> bool {
        let is_too_early =
            self.history.get(address).is_some_and(|history| now < history.not_before);
        if is_too_early
            || self.local_addresses.contains(address)
            || self.in_flight.contains_key(address)
        {
            return false;
        }
        self.in_flight.insert(address.clone(), now);
        true
    }

    /// Counts dials without a result as failed after the timeout.
    pub(super) fn expire(&mut self, now: Instant) {
        let address_if_timed_out = |(address, at): (&NodeAddress, &Instant)| {
            (now.since(*at) >= DIAL_TIMEOUT).then(|| address.clone())
        };
        let timed_out_addresses: Vec<_> =
            self.in_flight.iter().filter_map(address_if_timed_out).collect();
        for address in timed_out_addresses {
            self.record_failure(now, &address);
        }
    }

    /// Records that a dial led to a connection. The backoff changes only when the connection
    /// closes, through `record_stable` or `record_failure`.
    pub(super) fn record_connected(&mut self, address: &NodeAddress) {
        self.in_flight.remove(address);
    }

    /// Resets the back-off after a connection that lasted.
    pub(super) fn record_stable(&mut self, now: Instant, address: &NodeAddress) {
        self.in_flight.remove(address);
        self.delay_next_dial(now, address, BACKOFF, BACKOFF.delay());
    }

    pub(super) fn reset_backoff(&mut self, address: &NodeAddress) {
        self.history.remove(address);
    }

    pub(super) fn record_failure(&mut self, now: Instant, address: &NodeAddress) {
        self.in_flight.remove(address);
        let mut backoff = self.history.get(address).map_or(BACKOFF, |history| history.backoff);
        let delay = backoff.fail();
        self.delay_next_dial(now, address, backoff, delay);
    }

    fn delay_next_dial(
        &mut self,
        now: Instant,
        address: &NodeAddress,
        backoff: Backoff,
        delay: Duration,
    ) {
        self.make_room(now);
        let jitter = self.rng.below(delay.as_millis() as u64 / 2);
        let not_before = now.after(delay + Duration::from_millis(jitter));
        self.history.insert(address.clone(), DialHistory { backoff, not_before });
    }

    fn make_room(&mut self, now: Instant) {
        if self.history.len() >= ADDRESSES_MAX {
            self.history.retain(|_, history| now < history.not_before);
        }
        if self.history.len() >= ADDRESSES_MAX {
            self.history.clear();
        }
    }

    /// Records that `address` leads to this node itself. It is not dialed any more.
    pub(super) fn mark_local(&mut self, address: NodeAddress) {
        self.in_flight.remove(&address);
        if self.local_addresses.len() < LOCAL_ADDRESSES_MAX {
            self.local_addresses.insert(address);
        }
    }

    pub(super) fn shuffle<T>(&mut self, items: &mut [T]) {
        self.rng.shuffle(items);
    }
}
