//! Release headers that a node keeps and spreads.
//!
//! The number of headers is limited. Which ones stay depends only on the set, not on the order of
//! arrival. Otherwise two nodes would keep sending each other headers that the other one has just
//! dropped. Each service keeps its newest headers. If there are too many in total, the service with
//! the most loses its oldest.

use std::collections::{BTreeMap, BTreeSet};

use crate::signed_header::SignedHeader;
use baton_base::id::{ReleaseId, Sequence, ServiceName};
use baton_base::limits::RELEASES_PER_SERVICE;

/// Maximum number of headers that a node keeps. A list of their ids fits into one message.
pub(super) const HEADERS_MAX: usize = 1024;

/// Function that reads the service and the sequence number of a header, which is all that gossip
/// needs to know of a release.
pub type HeaderParser = fn(&SignedHeader) -> Option<(ServiceName, Sequence)>;

#[derive(Debug)]
pub(super) struct HeaderStore {
    parse_header: HeaderParser,
    headers: BTreeMap<ReleaseId, SignedHeader>,
    releases_by_service: BTreeMap<ServiceName, BTreeSet<(Sequence, ReleaseId)>>,
    digest: [u8; 32],
}

impl HeaderStore {
    pub(super) fn new(parse_header: HeaderParser) -> Self {
        let digest = digest(core::iter::empty());
        Self {
            parse_header,
            headers: BTreeMap::new(),
            releases_by_service: BTreeMap::new(),
            digest,
        }
    }

    pub(super) fn can_read(&self, header: &SignedHeader) -> bool {
        (self.parse_header)(header).is_some()
    }

    pub(super) fn headers(&self) -> &BTreeMap<ReleaseId, SignedHeader> {
        &self.headers
    }

    /// Returns the BLAKE3 hash of the sorted ids.
    pub(super) fn digest(&self) -> [u8; 32] {
        self.digest
    }

    /// Stores a header, and returns the releases dropped to make room, which may include the new
    /// one. A header that cannot be read is dropped at once.
    pub(super) fn put(&mut self, header: SignedHeader) -> Vec<ReleaseId> {
        let id = header.id();
        let Some((service, sequence)) = (self.parse_header)(&header) else { return vec![id] };
        self.headers.insert(id, header);
        let releases = self.releases_by_service.entry(service.clone()).or_default();
        releases.insert((sequence, id));
        let mut evicted = Vec::new();
        if releases.len() > RELEASES_PER_SERVICE {
            evicted.extend(self.drop_oldest(&service));
        }
        if self.headers.len() > HEADERS_MAX {
            let largest_service =
                self.releases_by_service.iter().max_by_key(|(_, releases)| releases.len());
            let largest_service = largest_service.map(|(service, _)| service.clone());
            evicted.extend(largest_service.and_then(|service| self.drop_oldest(&service)));
        }
        self.digest = digest(self.headers.keys());
        evicted
    }

    fn drop_oldest(&mut self, service: &ServiceName) -> Option<ReleaseId> {
        let (_, oldest) = self.releases_by_service.get_mut(service)?.pop_first()?;
        self.headers.remove(&oldest);
        Some(oldest)
    }
}

fn digest<'a>(ids: impl Iterator<Item = &'a ReleaseId>) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new();
    for id in ids {
        hasher.update(&id.0);
    }
    *hasher.finalize().as_bytes()
}
