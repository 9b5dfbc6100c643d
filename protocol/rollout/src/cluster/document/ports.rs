//! Change of a group's ports in service (rule Ports of `docs/safety.md`). Each slot keeps its port until no user depends on it.

use crate::cluster::group::Ports;
use crate::cluster::settings::definition::ServiceLayout;
use crate::slot::Slot;

/// Returns the port of each slot.
pub fn slot_ports(ports: Ports) -> [Option<u16>; 2] {
    [ports.service, ports.for_slot(Slot::Second).filter(|_| ports.has_second_port())]
}

impl ServiceLayout {
    /// Returns for each slot whether it is to give up its `current` port. A port from `node.toml` is `fixed`.
    pub fn moving_slots(&self, current: Ports, fixed: [bool; 2]) -> [bool; 2] {
        Slot::BOTH.map(|slot| {
            let port = slot.pick(slot_ports(current));
            port.is_some() && port != slot.pick([self.port, self.second_port]) && !slot.pick(fixed)
        })
    }

    /// Lets a slot keep its `current` port.
    pub fn keep_port(&mut self, slot: Slot, current: Ports) {
        *slot.pick([&mut self.port, &mut self.second_port]) = slot.pick(slot_ports(current));
    }
}
