//! Releases that the owner does not want, so that they are not pulled again each second.

use core::time::Duration;
use std::collections::BTreeMap;

use baton_base::backoff::Backoff;
use baton_base::id::ReleaseId;
use baton_base::time::Instant;

/// Time for which a release is ignored after its first refusal, doubled each time. Short, because a node that has just
/// joined refuses headers that it cannot judge yet.
const IGNORE_DURATION_MIN: Duration = Duration::from_secs(5);

/// Longest of these times, also for forgotten releases. By then, every connected neighbor has long been told to forget
/// them too.
const IGNORE_DURATION_MAX: Duration = Duration::from_secs(600);

const BACKOFF: Backoff = Backoff::new(IGNORE_DURATION_MIN, IGNORE_DURATION_MAX);

/// Releases remembered: as many as a neighbor can offer.
const IGNORED_MAX: usize = super::header_store::HEADERS_MAX;

#[derive(Clone, Copy, Debug)]
struct IgnoredRelease {
    until: Instant,
    backoff: Backoff,
}

/// Refused and forgotten releases, ignored for a time.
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

    /// Accepts a release that the owner wants after all.
    pub(super) fn remove(&mut self, release: ReleaseId) {
        self.0.remove(&release);
    }

    fn insert(&mut self, release: ReleaseId, ignored: IgnoredRelease) {
        self.0.insert(release, ignored);
        if self.0.len() > IGNORED_MAX {
            let first = self.0.iter().min_by_key(|(_, ignored)| ignored.until);
            let first = first.map(|(release, _)| *release);
            first.and_then(|release| self.0.remove(&release));
        }
    }
}
