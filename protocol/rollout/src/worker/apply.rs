//! The singleton lease of a group: the right of one server to run the workers that are marked
//! `once` (rule Once of `docs/safety.md`).
//!
//! The lease never expires. It becomes free when its holder has stopped those workers after a
//! recall, or when an admin declares that the holder is off.

use serde::{Deserialize, Serialize};

use super::state::SingletonLease;
use crate::group::state::Group;
use crate::log::event::{ClusterEvent, CommandRejection};
use crate::state::ClusterState;
use baton_base::id::{GroupName, LogIndex, NodeId, ReleaseId};

/// The leader's decision about a singleton lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseChange {
    /// Grants the free lease to a server.
    Give(NodeId),
    /// Recalls the lease with this id.
    Recall(LogIndex),
    /// Frees the recalled lease with this id.
    Free(LogIndex),
}

impl ClusterState {
    /// Whether a release has a worker with `once`.
    pub fn has_once_worker(&self, release: ReleaseId) -> bool {
        self.releases.get(&release).is_some_and(|registered| registered.header.has_once_worker)
    }

    /// Whether the group runs or rolls out a release with a `once` worker.
    pub fn needs_singleton_lease(&self, group: &Group) -> bool {
        let next_release = group.active_rollout().map(|rollout| rollout.release);
        group
            .release_in_service()
            .into_iter()
            .chain(next_release)
            .any(|release| self.has_once_worker(release))
    }

    /// Returns the removed server of this name that still holds a singleton lease. Its replacement
    /// may have the same name.
    pub fn removed_lease_holder(&self, name: &str) -> Option<NodeId> {
        let mut holders =
            self.groups.values().filter_map(|group| Some(group.settings.singleton_lease?.node));
        holders.find(|node| !self.members.contains_key(node) && self.node_name(*node) == name)
    }

    pub(crate) fn change_lease(
        &mut self,
        index: LogIndex,
        name: &GroupName,
        change: LeaseChange,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let group = self.group_mut(name)?;
        group.settings.singleton_lease = match (group.settings.singleton_lease, change) {
            (None, LeaseChange::Give(node)) if group.members.contains_key(&node) => {
                Some(SingletonLease { id: index, node, is_recalled: false })
            }
            (Some(lease), LeaseChange::Recall(id)) if lease.id == id => {
                Some(SingletonLease { is_recalled: true, ..lease })
            }
            (Some(lease), LeaseChange::Free(id)) if lease.id == id && lease.is_recalled => None,
            // The leader repeats a decision until it sees it applied, so duplicates are ignored.
            _ => return Ok(Vec::new()),
        };
        Ok(vec![ClusterEvent::GroupChanged(name.clone())])
    }
}
