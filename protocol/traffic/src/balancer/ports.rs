//! The ports at which a balancer reaches a server.

use serde::{Deserialize, Serialize};

use baton_base::slot::{SideBySide, Slot};

/// Ports of a member's service, as far as its configuration names them. Balancers are configured
/// with them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ports {
    /// Port of the service.
    pub service: Option<u16>,
    /// Port of the node's agent check.
    pub agent_check: Option<u16>,
    /// How the second slot is reached, if the member has one.
    pub side_by_side: Option<SideBySide>,
}

impl Ports {
    /// Returns whether the second slot has its own port, so that balancers see each slot as a
    /// separate server.
    pub fn has_second_port(self) -> bool {
        matches!(self.side_by_side, Some(SideBySide::Port(_)))
    }

    /// Returns the slots that are servers in the balancers.
    pub fn balanced_slots(self) -> impl Iterator<Item = Slot> {
        Slot::BOTH.into_iter().filter(move |slot| *slot == Slot::First || self.has_second_port())
    }

    /// Returns the port on which the instance in a slot serves.
    pub fn for_slot(self, slot: Slot) -> Option<u16> {
        match (slot, self.side_by_side) {
            (Slot::Second, Some(SideBySide::Port(port))) => Some(port),
            _ => self.service,
        }
    }
}
