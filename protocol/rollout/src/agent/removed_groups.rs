//! Groups that were removed while this server was in them. The server stops their services, and then tells the log.
//!
//! The log names the server until then, so a daemon that is killed in between begins again.

use std::collections::{BTreeMap, BTreeSet};

use crate::agent::controller::timing::REPEAT_INTERVAL;
use baton_base::id::GroupName;
use baton_base::time::Instant;

/// Remains of the service of a removed group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServiceRemains {
    /// Nothing runs, so the releases may go.
    Nothing,
    /// An adopted unit runs on, and needs its release.
    AdoptedUnit,
}

/// Progress of each removal: the time at which the log is told next, once the service is cleared.
#[derive(Debug, Default)]
pub(super) struct RemovedGroups(BTreeMap<GroupName, Option<Instant>>);

impl RemovedGroups {
    /// Follows the log, and returns the groups whose services the runtime must clear now.
    pub(super) fn follow(&mut self, removed: &BTreeSet<GroupName>) -> Vec<GroupName> {
        self.0.retain(|name, _| removed.contains(name));
        let new: Vec<_> = removed.iter().filter(|it| !self.0.contains_key(it)).cloned().collect();
        self.0.extend(new.iter().map(|name| (name.clone(), None)));
        new
    }

    /// Records that nothing of a group is left to do on this server.
    pub(super) fn mark_cleared(&mut self, now: Instant, name: GroupName) {
        self.0.entry(name).and_modify(|report_at| *report_at = Some(now));
    }

    /// Returns the groups of which the log is to be told now.
    pub(super) fn take_due(&mut self, now: Instant) -> Vec<GroupName> {
        let due = self.0.iter_mut().filter(|(_, report_at)| report_at.is_some_and(|at| at <= now));
        let reschedule = |(name, report_at): (&GroupName, &mut Option<Instant>)| {
            *report_at = Some(now.after(REPEAT_INTERVAL));
            name.clone()
        };
        due.map(reschedule).collect()
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.0.values().flatten().copied().min()
    }
}
