//! Chooses which releases a node keeps on disk in addition to those that it needs.
//!
//! A node needs the releases that its groups run, roll out or may roll back to. It also keeps
//! optional releases that an admin may still ask for: those that were not rolled out yet, and those
//! that were in service last. If the disk is too small, optional releases are deleted one by one,
//! failed ones first.

use std::collections::{BTreeMap, BTreeSet};

use baton_base::id::{GroupName, ReleaseId, ServiceName};
use baton_release::header::Header;
use baton_rollout::release::prefetch::ReleaseHistory;

/// Maximum number of releases per service that are fetched or kept before they are rolled out,
/// besides those that were seeded ahead.
const PREFETCH_MAX: usize = 3;

/// Whether a node whose groups have these histories fetches a release before any rollout needs it.
pub fn should_prefetch(histories: &BTreeMap<GroupName, ReleaseHistory>, header: &Header) -> bool {
    histories.values().any(|history| history.can_roll_out(header))
}

/// Returns the releases among `local_releases` that are kept while there is room. The last is
/// deleted first.
pub fn optional_releases<'a>(
    histories: &BTreeMap<GroupName, ReleaseHistory>,
    local_releases: impl Iterator<Item = (ReleaseId, &'a Header)>,
) -> Vec<ReleaseId> {
    let has_failed = |release: &ReleaseId| histories.values().any(|it| it.failed.contains(release));
    let mut ranks_by_service: BTreeMap<&ServiceName, BTreeSet<_>> = BTreeMap::new();
    let mut unlisted_releases = BTreeMap::new();
    for (release, header) in local_releases {
        unlisted_releases.insert(release, header.source_kind);
        // A node that only seeds for others has no group of that service.
        let is_only_seeded = histories.values().all(|history| history.service != header.service);
        if is_only_seeded || should_prefetch(histories, header) {
            let rank = (!has_failed(&release), header.sequence, release);
            ranks_by_service.entry(&header.service).or_default().insert(rank);
        }
    }
    let (mut untried, mut rolled_back) = (Vec::new(), Vec::new());
    for ranks in ranks_by_service.values() {
        let mut has_failed_release = false;
        for &(is_untried, _, release) in ranks.iter().rev().take(PREFETCH_MAX) {
            let is_plain = unlisted_releases.get(&release).is_some_and(|kind| kind.is_plain());
            if is_untried {
                untried.push(release);
            // One failed model is enough for a second try, and three could fill the disk.
            } else if !(core::mem::replace(&mut has_failed_release, true) && is_plain) {
                rolled_back.push(release);
            }
        }
    }
    let seeded_ahead = histories.values().flat_map(|history| history.seeded_ahead.iter().rev());
    let rollback_targets = histories.values().flat_map(|history| &history.rollback_targets);
    let ranked_releases = seeded_ahead.chain(&untried).chain(rollback_targets).chain(&rolled_back);
    // Each release is listed once, at its highest rank.
    ranked_releases.copied().filter(|release| unlisted_releases.remove(release).is_some()).collect()
}
