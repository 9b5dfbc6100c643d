//! Decides when an address may be dialed again.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use crate::membership::Address;
use baton_base::backoff::Backoff;
use baton_base::rng::Rng;
use baton_base::time::Instant;

/// Back-off after failed dials. A member is never given up, and it should not wait long when it is back. One attempt
/// every eight seconds costs next to nothing.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(8));

/// Timeout after which a dial without a result counts as failed.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);

/// Maximum number of addresses whose history is kept: far more than a node ever dials at a time.
const ADDRESSES_MAX: usize = 4096;

/// Maximum number of remembered addresses that lead to this node itself.
const OWN_MAX: usize = 64;

#[derive(Clone, Copy, Debug)]
struct Past {
    backoff: Backoff,
    not_before: Instant,
}

/// Dial history of each address.
#[derive(Debug)]
pub(super) struct Dialer {
    past: BTreeMap<Address, Past>,
    in_flight: BTreeMap<Address, Instant>,
    own: BTreeSet<Address>,
    rng: Rng,
}

impl Dialer {
    pub(super) fn new(rng: Rng) -> Self {
        Self { past: BTreeMap::new(), in_flight: BTreeMap::new(), own: BTreeSet::new(), rng }
    }

    /// Returns the number of dials without a result yet.
    pub(super) fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// Returns whether `address` may be dialed now. If so, counts it as dialed.
    pub(super) fn may_dial(&mut self, now: Instant, address: &Address) -> bool {
        let early = self.past.get(address).is_some_and(|past| now < past.not_before);
        if early || self.own.contains(address) || self.in_flight.contains_key(address) {
            return false;
        }
        self.in_flight.insert(address.clone(), now);
        true
    }

    /// Counts dials without an answer as failed after the timeout.
    pub(super) fn expire(&mut self, now: Instant) {
        let late = |(address, at): (&Address, &Instant)| {
            (now.since(*at) >= ANSWER_WITHIN).then(|| address.clone())
        };
        let late: Vec<_> = self.in_flight.iter().filter_map(late).collect();
        for address in late {
            self.failed(now, &address);
        }
    }

    /// Records that a dial led to a connection. `lasted` or `failed` tells later whether it was of any use.
    pub(super) fn connected(&mut self, address: &Address) {
        self.in_flight.remove(address);
    }

    /// Resets the back-off after a connection that lasted.
    pub(super) fn lasted(&mut self, now: Instant, address: &Address) {
        self.in_flight.remove(address);
        self.pause(now, address, BACKOFF, BACKOFF.pause());
    }

    pub(super) fn failed(&mut self, now: Instant, address: &Address) {
        self.in_flight.remove(address);
        let mut backoff = self.past.get(address).map_or(BACKOFF, |past| past.backoff);
        let pause = backoff.fail();
        self.pause(now, address, backoff, pause);
    }

    fn pause(&mut self, now: Instant, address: &Address, backoff: Backoff, pause: Duration) {
        self.make_room(now);
        let jitter = self.rng.below(pause.as_millis() as u64 / 2);
        let not_before = now.after(pause + Duration::from_millis(jitter));
        self.past.insert(address.clone(), Past { backoff, not_before });
    }

    fn make_room(&mut self, now: Instant) {
        if self.past.len() >= ADDRESSES_MAX {
            self.past.retain(|_, past| now < past.not_before);
        }
        if self.past.len() >= ADDRESSES_MAX {
            self.past.clear();
        }
    }

    /// Records that `address` leads to this node itself. It is not dialed any more.
    pub(super) fn is_self(&mut self, address: Address) {
        self.in_flight.remove(&address);
        if self.own.len() < OWN_MAX {
            self.own.insert(address);
        }
    }

    pub(super) fn shuffle<T>(&mut self, items: &mut [T]) {
        self.rng.shuffle(items);
    }
}
