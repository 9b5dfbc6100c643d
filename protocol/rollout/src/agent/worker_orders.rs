//! Workers that this server may run, by the seat and the maintenance of each group.
//!
//! Orders come only from a current log. Until then, the runtime leaves all workers as they are, and after a boot it starts none with `once`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::fleet::group::Group;
use crate::fleet::once::Seat;
use baton_base::id::{GroupName, LogIndex, NodeId};

/// Limits for the workers of one group on this server. By default, all run but those with `once`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerOrder {
    /// Maintenance of the group, in which no worker runs.
    pub maintenance: Option<LogIndex>,
    /// Whether this server's site for the group's files shows the page of that maintenance.
    pub closes_site: bool,
    /// Seat of the group, if this server has it.
    pub seat: Option<Seat>,
}

/// Order of each group.
pub type Orders = BTreeMap<GroupName, WorkerOrder>;

impl WorkerOrder {
    /// Returns the order that the log has for a server; `None` if it has no part in the group.
    pub fn of(group: &Group, node: NodeId) -> Option<Self> {
        let seat = group.settings.seat.filter(|seat| seat.node == node);
        let maintenance = group.maintenance().map(|suspension| suspension.id);
        let closes_site = maintenance.is_some() && group.closes_on_servers();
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
pub(super) struct WorkerOrders {
    given: Orders,
    /// The leader needs none that equals the default.
    pub(super) fulfilled: Orders,
}

impl WorkerOrders {
    /// Returns the orders that are news to the runtime.
    pub(super) fn follow(&mut self, wanted: &Orders) -> Orders {
        let before = core::mem::replace(&mut self.given, wanted.clone());
        let ended = before.keys().map(|name| (name.clone(), WorkerOrder::default()));
        let mut news = Orders::from_iter(ended.chain(wanted.clone()));
        news.retain(|name, order| before.get(name) != Some(order));
        news
    }

    pub(super) fn confirm(&mut self, name: GroupName, order: WorkerOrder) {
        self.fulfilled.insert(name, order);
        self.fulfilled.retain(|_, order| *order != WorkerOrder::default());
    }
}
