//! Limits the number of unauthenticated connections, which anyone can open.
//!
//! A connection counts against the limit until its peer has authenticated. When the limit is
//! reached, the source with the most connections loses its oldest one. A flood from one source
//! therefore evicts only its own connections, and everyone else still gets in.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::future::{AbortHandle, Abortable, Aborted};

/// Where a connection comes from: an IPv4 address, or an IPv6 /64, because one host can use all of
/// its addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionSource(IpAddr);

impl From<IpAddr> for ConnectionSource {
    fn from(address: IpAddr) -> Self {
        match address.to_canonical() {
            IpAddr::V6(v6) => Self(Ipv6Addr::from_bits(v6.to_bits() >> 64 << 64).into()),
            v4 @ IpAddr::V4(_) => Self(v4),
        }
    }
}

/// A bounded set of connections. Keys must increase, because the lowest key counts as the oldest
/// connection.
#[derive(Debug)]
pub struct ConnectionQuota<K, T> {
    capacity: usize,
    /// Each of these sources may have `capacity` connections of its own. All other sources together
    /// share another `capacity` connections.
    reserved_sources: BTreeSet<ConnectionSource>,
    connections: BTreeMap<K, (ConnectionSource, T)>,
}

impl<K: Ord + Copy, T> ConnectionQuota<K, T> {
    pub fn new(capacity: usize) -> Self {
        Self { capacity, reserved_sources: BTreeSet::new(), connections: BTreeMap::new() }
    }

    /// Gives each of these sources an allowance of its own. Replaces the previous set.
    pub fn reserve(&mut self, sources: BTreeSet<ConnectionSource>) {
        self.reserved_sources = sources;
    }

    /// Adds a connection. Returns the connection that is evicted to make room, which the caller
    /// must close.
    pub fn insert(&mut self, key: K, source: ConnectionSource, connection: T) -> Option<(K, T)> {
        self.connections.insert(key, (source, connection));
        let is_reserved = self.reserved_sources.contains(&source);
        let shares_allowance = |other: &ConnectionSource| match is_reserved {
            true => *other == source,
            false => !self.reserved_sources.contains(other),
        };
        let mut counts = BTreeMap::<ConnectionSource, usize>::new();
        for (source, _) in self.connections.values().filter(|(it, _)| shares_allowance(it)) {
            *counts.entry(*source).or_default() += 1;
        }
        if counts.values().sum::<usize>() <= self.capacity {
            return None;
        }
        let highest_count = counts.values().max();
        let is_from_busiest =
            |(_, (source, _)): &(&K, &(ConnectionSource, T))| counts.get(source) == highest_count;
        let oldest_key = self.connections.iter().find(is_from_busiest).map(|(key, _)| *key)?;
        self.connections.remove(&oldest_key).map(|(_, connection)| (oldest_key, connection))
    }

    /// Removes a connection that has closed or authenticated.
    pub fn remove(&mut self, key: K) {
        self.connections.remove(&key);
    }
}

/// Applies a [`ConnectionQuota`] to connections that are each served by a future. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ConnectionLimiter(Arc<Mutex<LimiterState>>);

#[derive(Debug)]
struct LimiterState {
    quota: ConnectionQuota<u64, AbortHandle>,
    last_key: u64,
}

impl ConnectionLimiter {
    pub fn new(capacity: usize) -> Self {
        Self(Arc::new(Mutex::new(LimiterState {
            quota: ConnectionQuota::new(capacity),
            last_key: 0,
        })))
    }

    /// See [`ConnectionQuota::reserve`].
    pub fn reserve(&self, sources: BTreeSet<ConnectionSource>) {
        self.lock().quota.reserve(sources);
    }

    /// Counts a connection from `address` against the limit until `serving` completes. The returned
    /// future is aborted if the connection is evicted.
    pub fn serve<F: Future>(
        &self,
        address: IpAddr,
        serving: F,
    ) -> impl Future<Output = Result<F::Output, Aborted>> + use<F> {
        let (handle, registration) = AbortHandle::new_pair();
        let mut state = self.lock();
        state.last_key += 1;
        let key = state.last_key;
        if let Some((_, evicted_handle)) = state.quota.insert(key, address.into(), handle) {
            evicted_handle.abort();
        }
        drop(state);
        let guard = QuotaGuard { limiter: self.clone(), key };
        async move {
            let _guard = guard;
            Abortable::new(serving, registration).await
        }
    }

    fn lock(&self) -> MutexGuard<'_, LimiterState> {
        // Each change is a single insertion or removal, so a panic elsewhere leaves nothing half
        // done.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Removes a connection from the quota on drop, however the connection ends.
struct QuotaGuard {
    limiter: ConnectionLimiter,
    key: u64,
}

impl Drop for QuotaGuard {
    fn drop(&mut self) {
        self.limiter.lock().quota.remove(self.key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(text: &str) -> ConnectionSource {
        text.parse::<IpAddr>().unwrap().into()
    }

    /// Inserts one connection for each of `sources`, and returns the indexes of the evicted ones.
    fn evicted(quota: &mut ConnectionQuota<usize, ()>, sources: &[&str]) -> Vec<usize> {
        let enter = |(key, text): (usize, &&str)| quota.insert(key, source(text), ());
        sources.iter().enumerate().filter_map(enter).map(|(key, ())| key).collect()
    }

    #[test]
    fn a_flood_evicts_only_its_own_connections() {
        let mut quota = ConnectionQuota::new(4);
        let sources = ["10.0.0.1", "10.0.0.9", "10.0.0.9", "10.0.0.9", "10.0.0.9", "10.0.0.2"];
        assert_eq!(evicted(&mut quota, &sources), [1, 2]);
    }

    #[test]
    fn a_host_with_a_whole_ipv6_network_is_one_source() {
        assert_eq!(source("2001:db8::1"), source("2001:db8::ffff:2"));
        assert_ne!(source("2001:db8::1"), source("2001:db8:0:1::1"));
        assert_eq!(source("::ffff:10.0.0.1"), source("10.0.0.1"));
        assert_ne!(source("::ffff:10.0.0.1"), source("::ffff:10.0.0.2"));
    }

    #[test]
    fn unknown_sources_do_not_evict_a_reserved_source() {
        let mut quota = ConnectionQuota::new(2);
        quota.reserve([source("10.0.0.1")].into());
        let sources = ["10.0.0.1", "10.0.0.1", "10.0.1.1", "10.0.1.2", "10.0.1.3", "10.0.1.4"];
        assert_eq!(evicted(&mut quota, &sources), [2, 3]);
    }

    #[tokio::test]
    async fn a_finished_connection_frees_its_capacity() {
        let limiter = ConnectionLimiter::new(1);
        let address = IpAddr::from([10, 0, 0, 1]);
        limiter.serve(address, async {}).await.unwrap();
        let first = limiter.serve(address, async {});
        drop(limiter.serve(address, async {}));
        assert!(first.await.is_err(), "displaced by the second");
        assert!(limiter.lock().quota.connections.is_empty());
    }
}
