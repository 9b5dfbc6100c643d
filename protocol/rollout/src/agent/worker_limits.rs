//! Workers that this server may run, by the seat and the maintenance of each group.
//!
//! Orders come only from a current log. Until then, the runtime leaves all workers as they are, and after a boot it starts none with `once`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::cluster::group::Group;
use crate::cluster::singleton_lease::SingletonLease;
use baton_base::id::{GroupName, LogIndex, NodeId};

/// Limits for the workers of one group on this server. By default, all run but those with `once`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerLimits {
    /// Maintenance of the group, in which no worker runs.
    pub maintenance: Option<LogIndex>,
    /// Whether this server's site for the group's files shows the page of that maintenance.
    pub closes_site: bool,
    /// Seat of the group, if this server has it.
    pub seat: Option<SingletonLease>,
}

/// Order of each group.
pub type WorkerLimitsByGroup = BTreeMap<GroupName, WorkerLimits>;

impl WorkerLimits {
    /// Returns the order that the log has for a server; `None` if it has no part in the group.
    pub fn for_node(group: &Group, node: NodeId) -> Option<Self> {
        let seat = group.settings.seat.filter(|seat| seat.node == node);
        let maintenance = group.maintenance().map(|suspension| suspension.id);
        let closes_site = maintenance.is_some() && group.servers_show_maintenance_page();
        (seat.is_some() || group.members.contains_key(&node)).then_some(Self {
            maintenance,
            closes_site,
            seat,
        })
    }

    /// Whether the workers with `once` may run here.
    pub fn allows_once(self) -> bool {
        self.maintenance.is_none() && self.seat.is_some_and(|seat| !seat.is_recalled)
    }
}

/// Orders that the runtime has got, and those that it has carried out.
#[derive(Debug, Default)]
pub(super) struct WorkerLimitTracker {
    sent: WorkerLimitsByGroup,
    /// The leader needs none that equals the default.
    pub(super) applied: WorkerLimitsByGroup,
}

impl WorkerLimitTracker {
    /// Returns the orders that are news to the runtime.
    pub(super) fn follow(&mut self, desired: &WorkerLimitsByGroup) -> WorkerLimitsByGroup {
        let before = core::mem::replace(&mut self.sent, desired.clone());
        let ended = before.keys().map(|name| (name.clone(), WorkerLimits::default()));
        let mut changed = WorkerLimitsByGroup::from_iter(ended.chain(desired.clone()));
        changed.retain(|name, limits| before.get(name) != Some(limits));
        changed
    }

    pub(super) fn confirm(&mut self, name: GroupName, limits: WorkerLimits) {
        self.applied.insert(name, limits);
        self.applied.retain(|_, limits| *limits != WorkerLimits::default());
    }
}
