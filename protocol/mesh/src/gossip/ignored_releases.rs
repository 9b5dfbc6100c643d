//! Releases whose headers were rejected or evicted. They are ignored for a while, so that they are
//! not pulled again each second.

use core::time::Duration;
use std::collections::BTreeMap;

use baton_base::backoff::Backoff;
use baton_base::id::ReleaseId;
use baton_base::time::Instant;

/// How long a release is ignored after its first rejection. The time doubles with each rejection.
/// It starts short, because a node that has just joined rejects headers that it cannot verify yet.
const IGNORE_DURATION_MIN: Duration = Duration::from_secs(5);

/// Longest time for which a release is ignored. Evicted releases are always ignored this long, so
/// that every connected neighbor has time to evict them too.
const IGNORE_DURATION_MAX: Duration = Duration::from_secs(600);

const BACKOFF: Backoff = Backoff::new(IGNORE_DURATION_MIN, IGNORE_DURATION_MAX);

/// Maximum number of ignored releases: as many as a neighbor can offer.
const IGNORED_MAX: usize = super::header_store::HEADERS_MAX;

#[derive(Clone, Copy, Debug)]
struct IgnoredRelease {
    until: Instant,
    backoff: Backoff,
}

#[derive(Debug, Default)]
pub(super) struct IgnoredReleases(BTreeMap<ReleaseId, IgnoredRelease>);

impl IgnoredReleases {
    pub(super) fn contains(&self, now: Instant, release: ReleaseId) -> bool {
        self.0.get(&release).is_some_and(|ignored| now < ignored.until)
    }

    pub(super) fn ignore_rejected(&mut self, now: Instant, release: ReleaseId) {
        let mut backoff = self.0.get(&release).map_or(BACKOFF, |ignored| ignored.backoff);
        let until = now.after(backoff.fail());
        self.insert(release, IgnoredRelease { until, backoff });
    }

    pub(super) fn ignore_evicted(&mut self, now: Instant, release: ReleaseId) {
        self.insert(
            release,
            IgnoredRelease { until: now.after(IGNORE_DURATION_MAX), backoff: BACKOFF },
        );
    }

    pub(super) fn remove(&mut self, release: ReleaseId) {
        self.0.remove(&release);
    }

    fn insert(&mut self, release: ReleaseId, ignored: IgnoredRelease) {
        self.0.insert(release, ignored);
        if self.0.len() > IGNORED_MAX {
            let first_to_expire = self.0.iter().min_by_key(|(_, ignored)| ignored.until);
            let first_to_expire = first_to_expire.map(|(release, _)| *release);
            first_to_expire.and_then(|release| self.0.remove(&release));
        }
    }
}
