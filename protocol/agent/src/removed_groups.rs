//! Cleanup of groups that were removed while this server was a member. The server stops their
//! services, and then records that in the log.
//!
//! Until then the log lists the server as not cleared, so a daemon that is killed in between starts
//! over.

use std::collections::{BTreeMap, BTreeSet};

use baton_base::id::GroupName;
use baton_base::time::Instant;
use baton_rollout::permit::timing::REPEAT_INTERVAL;

/// What is left of a removed group's service after the cleanup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServiceRemains {
    /// Nothing runs, so the releases may go.
    Nothing,
    /// An adopted unit keeps running, and needs its release.
    AdoptedUnit,
}

/// For each removed group, when to next report its cleanup to the log; `None` until the service is
/// cleared.
#[derive(Debug, Default)]
pub(super) struct RemovedGroups(BTreeMap<GroupName, Option<Instant>>);

impl RemovedGroups {
    /// Follows the log, and returns the groups whose services the runtime must clear now.
    pub(super) fn update(&mut self, removed_groups: &BTreeSet<GroupName>) -> Vec<GroupName> {
        self.0.retain(|name, _| removed_groups.contains(name));
        let newly_removed: Vec<_> =
            removed_groups.iter().filter(|it| !self.0.contains_key(it)).cloned().collect();
        self.0.extend(newly_removed.iter().map(|name| (name.clone(), None)));
        newly_removed
    }

    /// Records that nothing of a group is left to do on this server.
    pub(super) fn mark_cleared(&mut self, now: Instant, name: GroupName) {
        self.0.entry(name).and_modify(|report_at| *report_at = Some(now));
    }

    /// Returns the groups to report as cleared now, and schedules the next repetition.
    pub(super) fn take_due(&mut self, now: Instant) -> Vec<GroupName> {
        let due_groups =
            self.0.iter_mut().filter(|(_, report_at)| report_at.is_some_and(|at| at <= now));
        let reschedule = |(name, report_at): (&GroupName, &mut Option<Instant>)| {
            *report_at = Some(now.after(REPEAT_INTERVAL));
            name.clone()
        };
        due_groups.map(reschedule).collect()
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.0.values().flatten().copied().min()
    }
}
