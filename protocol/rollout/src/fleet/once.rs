//! Seat of a group: the one server that may run its workers with `once` (rule Once of `docs/safety.md`).
//!
//! A seat has no time limit. It becomes free when its server has stopped those workers after a recall, or when a person says that it is off.

use serde::{Deserialize, Serialize};

use crate::fleet::Fleet;
use crate::fleet::event::{Event, Refusal};
use crate::fleet::group::Group;
use baton_base::id::{GroupName, LogIndex, NodeId, ReleaseId};

/// Right of one server to run the workers with `once`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seat {
    /// Entry that has given it.
    pub id: LogIndex,
    /// Server that has it.
    pub node: NodeId,
    /// Whether the server must stop them. That is never taken back, so its report of the stop stays true.
    pub is_recalled: bool,
}

/// Decision of the leader about a seat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SeatChange {
    /// Gives the free seat to a server.
    Give(NodeId),
    /// Recalls the seat with this id.
    Recall(LogIndex),
    /// Frees the recalled seat with this id.
    Free(LogIndex),
}

impl Fleet {
    /// Whether a release has a worker with `once`.
    pub fn has_once(&self, release: ReleaseId) -> bool {
        self.releases.get(&release).is_some_and(|known| known.header.has_once)
    }

    /// Whether a group runs or rolls out such a release.
    pub fn needs_seat(&self, group: &Group) -> bool {
        let next = group.active().map(|rollout| rollout.release);
        group.release_in_service().into_iter().chain(next).any(|release| self.has_once(release))
    }

    /// Returns the removed server of this name that still has a seat. Its successor may have the same name.
    pub fn removed_with_seat(&self, name: &str) -> Option<NodeId> {
        let mut holders = self.groups.values().filter_map(|group| Some(group.settings.seat?.node));
        holders.find(|node| !self.members.contains_key(node) && self.called(*node) == name)
    }

    pub(super) fn change_seat(
        &mut self,
        index: LogIndex,
        name: &GroupName,
        change: SeatChange,
    ) -> Result<Vec<Event>, Refusal> {
        let group = self.group_mut(name)?;
        group.settings.seat = match (group.settings.seat, change) {
            (None, SeatChange::Give(node)) if group.members.contains_key(&node) => {
                Some(Seat { id: index, node, is_recalled: false })
            }
            (Some(seat), SeatChange::Recall(id)) if seat.id == id => {
                Some(Seat { is_recalled: true, ..seat })
            }
            (Some(seat), SeatChange::Free(id)) if seat.id == id && seat.is_recalled => None,
            // The leader repeats a decision until it sees it.
            _ => return Ok(Vec::new()),
        };
        Ok(vec![Event::GroupChanged(name.clone())])
    }
}
