//! Changing the ports of a group that is in service (rule Ports of `docs/safety.md`). Each of a
//! server's two slots keeps its port until no traffic depends on it.

use crate::cluster::group::Ports;
use crate::cluster::settings::definition::ServiceLayout;
use crate::slot::Slot;

/// Returns the port of each slot.
pub fn slot_ports(ports: Ports) -> [Option<u16>; 2] {
    [ports.service, ports.for_slot(Slot::Second).filter(|_| ports.has_second_port())]
}

impl ServiceLayout {
    /// Returns, for each slot, whether it must give up its `current` port. `fixed` marks the ports
    /// that `node.toml` sets, which never move.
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
