//! Limits on the workers that this server may run. No worker runs during a group's maintenance, and
//! workers marked `once` run only on the server that holds the group's singleton lease.
//!
//! Limits come only from an up-to-date log. Until then, the runtime leaves all workers as they are,
//! and after a boot it starts no `once` worker.

use super::state::{WorkerLimits, WorkerLimitsByGroup};
use crate::group::state::Group;
use baton_base::id::{GroupName, NodeId};

impl WorkerLimits {
    /// Returns the limits for `node`; `None` if it is no member of the group and does not hold its
    /// singleton lease.
    pub fn for_node(group: &Group, node: NodeId) -> Option<Self> {
        let lease = group.settings.singleton_lease.filter(|lease| lease.node == node);
        let maintenance = group.maintenance().map(|suspension| suspension.id);
        let closes_site = maintenance.is_some() && group.servers_show_maintenance_page();
        (lease.is_some() || group.members.contains_key(&node)).then_some(Self {
            maintenance,
            closes_site,
            singleton_lease: lease,
        })
    }

    /// Whether the workers with `once` may run here.
    pub fn allows_once(self) -> bool {
        self.maintenance.is_none() && self.singleton_lease.is_some_and(|lease| !lease.is_recalled)
    }
}

/// Limits that were sent to the runtime, and limits that it has applied.
#[derive(Debug, Default)]
pub struct WorkerLimitTracker {
    sent: WorkerLimitsByGroup,
    /// Default limits are left out, because the leader does not need them.
    pub applied: WorkerLimitsByGroup,
}

impl WorkerLimitTracker {
    /// Returns the limits that have changed, which the runtime must apply.
    pub fn update(&mut self, desired: &WorkerLimitsByGroup) -> WorkerLimitsByGroup {
        let previous_limits = core::mem::replace(&mut self.sent, desired.clone());
        // A group that is no longer in `desired` returns to the default limits.
        let reset_limits =
            previous_limits.keys().map(|name| (name.clone(), WorkerLimits::default()));
        let mut changed = WorkerLimitsByGroup::from_iter(reset_limits.chain(desired.clone()));
        changed.retain(|name, limits| previous_limits.get(name) != Some(limits));
        changed
    }

    pub fn confirm(&mut self, name: GroupName, limits: WorkerLimits) {
        self.applied.insert(name, limits);
        self.applied.retain(|_, limits| *limits != WorkerLimits::default());
    }
}
