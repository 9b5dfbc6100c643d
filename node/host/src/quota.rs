//! Limited places for connections that anyone can open.
//!
//! A connection takes a place until its other end has proved that it belongs here. When all places are
//! taken, the source with the most connections loses its oldest one. A flood from one source therefore
//! displaces only itself, and everyone else still gets in.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::future::{AbortHandle, Abortable, Aborted};

/// Origin of connections: an IPv4 address, or an IPv6 /64, whose addresses one host can all use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Source(IpAddr);

impl From<IpAddr> for Source {
    fn from(address: IpAddr) -> Self {
        match address.to_canonical() {
            IpAddr::V6(v6) => Self(Ipv6Addr::from_bits(v6.to_bits() >> 64 << 64).into()),
            v4 @ IpAddr::V4(_) => Self(v4),
        }
    }
}

/// Connections that share a fixed number of places. Later connections need higher keys.
#[derive(Debug)]
pub struct Quota<K, T> {
    places: usize,
    /// Sources that have as many places each as all others have together.
    reserved: BTreeSet<Source>,
    connections: BTreeMap<K, (Source, T)>,
}

impl<K: Ord + Copy, T> Quota<K, T> {
    /// Returns so many free places.
    pub fn new(places: usize) -> Self {
        Self { places, reserved: BTreeSet::new(), connections: BTreeMap::new() }
    }

    /// Gives each of these sources places of its own, and no longer those named before.
    pub fn reserve(&mut self, sources: BTreeSet<Source>) {
        self.reserved = sources;
    }

    /// Gives a connection a place. Returns the connection that loses its place and has to be closed.
    pub fn enter(&mut self, key: K, source: Source, connection: T) -> Option<(K, T)> {
        self.connections.insert(key, (source, connection));
        let is_reserved = self.reserved.contains(&source);
        let competes = |it: &Source| match is_reserved {
            true => *it == source,
            false => !self.reserved.contains(it),
        };
        let mut counts = BTreeMap::<Source, usize>::new();
        for (source, _) in self.connections.values().filter(|(it, _)| competes(it)) {
            *counts.entry(*source).or_default() += 1;
        }
        if counts.values().sum::<usize>() <= self.places {
            return None;
        }
        let most = counts.values().max();
        let of_busiest = |(_, (source, _)): &(&K, &(Source, T))| counts.get(source) == most;
        let oldest = self.connections.iter().find(of_busiest).map(|(key, _)| *key)?;
        self.connections.remove(&oldest).map(|(_, connection)| (oldest, connection))
    }

    /// Frees the place of a connection that is closed or has proved itself.
    pub fn leave(&mut self, key: K) {
        self.connections.remove(&key);
    }
}

/// Places for connections that are each served by a future. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Places(Arc<Mutex<Shared>>);

#[derive(Debug)]
struct Shared {
    quota: Quota<u64, AbortHandle>,
    last: u64,
}

impl Places {
    /// Returns so many free places.
    pub fn new(places: usize) -> Self {
        Self(Arc::new(Mutex::new(Shared { quota: Quota::new(places), last: 0 })))
    }

    /// See [`Quota::reserve`].
    pub fn reserve(&self, sources: BTreeSet<Source>) {
        self.lock().quota.reserve(sources);
    }

    /// Gives a connection from `address` a place until `serving` ends. The returned future ends early
    /// when another connection needs the place.
    pub fn serve<F: Future>(
        &self,
        address: IpAddr,
        serving: F,
    ) -> impl Future<Output = Result<F::Output, Aborted>> + use<F> {
        let (handle, registration) = AbortHandle::new_pair();
        let mut shared = self.lock();
        shared.last += 1;
        let key = shared.last;
        if let Some((_, displaced)) = shared.quota.enter(key, address.into(), handle) {
            displaced.abort();
        }
        drop(shared);
        let place = Place { places: self.clone(), key };
        async move {
            let _place = place;
            Abortable::new(serving, registration).await
        }
    }

    fn lock(&self) -> MutexGuard<'_, Shared> {
        // Each change is a single insertion or removal, so a panic elsewhere leaves nothing half done.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Frees a place when the connection ends, however it ends.
struct Place {
    places: Places,
    key: u64,
}

impl Drop for Place {
    fn drop(&mut self) {
        self.places.lock().quota.leave(self.key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(text: &str) -> Source {
        text.parse::<IpAddr>().unwrap().into()
    }

    /// Enters connections from `sources` in turn; returns which of them were displaced.
    fn displaced(quota: &mut Quota<usize, ()>, sources: &[&str]) -> Vec<usize> {
        let enter = |(key, text): (usize, &&str)| quota.enter(key, source(text), ());
        sources.iter().enumerate().filter_map(enter).map(|(key, ())| key).collect()
    }

    #[test]
    fn a_flood_displaces_only_its_own_connections() {
        let mut quota = Quota::new(4);
        let sources = ["10.0.0.1", "10.0.0.9", "10.0.0.9", "10.0.0.9", "10.0.0.9", "10.0.0.2"];
        assert_eq!(displaced(&mut quota, &sources), [1, 2]);
    }

    #[test]
    fn a_host_with_a_whole_ipv6_network_is_one_source() {
        assert_eq!(source("2001:db8::1"), source("2001:db8::ffff:2"));
        assert_ne!(source("2001:db8::1"), source("2001:db8:0:1::1"));
        assert_eq!(source("::ffff:10.0.0.1"), source("10.0.0.1"));
        assert_ne!(source("::ffff:10.0.0.1"), source("::ffff:10.0.0.2"));
    }

    #[test]
    fn many_strangers_do_not_displace_a_reserved_source() {
        let mut quota = Quota::new(2);
        quota.reserve([source("10.0.0.1")].into());
        let sources = ["10.0.0.1", "10.0.0.1", "10.0.1.1", "10.0.1.2", "10.0.1.3", "10.0.1.4"];
        assert_eq!(displaced(&mut quota, &sources), [2, 3]);
    }

    #[tokio::test]
    async fn a_connection_that_ends_frees_its_place() {
        let places = Places::new(1);
        let address = IpAddr::from([10, 0, 0, 1]);
        places.serve(address, async {}).await.unwrap();
        let first = places.serve(address, async {});
        drop(places.serve(address, async {}));
        assert!(first.await.is_err(), "displaced by the second");
        assert!(places.lock().quota.connections.is_empty());
    }
}
