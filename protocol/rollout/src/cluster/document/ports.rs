//! Changing the ports of a group that is in service (rule Ports of `docs/safety.md`). Each of a
//! server's two slots keeps its port until no traffic depends on it.

use crate::cluster::group::Ports;
use crate::cluster::settings::definition::ServiceLayout;
use baton_base::slot::Slot;

/// Returns the port of each slot.
pub fn slot_ports(ports: Ports) -> [Option<u16>; 2] {
    [ports.service, ports.for_slot(Slot::Second).filter(|_| ports.has_second_port())]
}

impl ServiceLayout {
    /// Returns, for each slot, whether it must give up its `current_ports` port. `is_fixed` marks
    /// the ports that `node.toml` sets, which never move.
    pub fn moving_slots(&self, current_ports: Ports, is_fixed: [bool; 2]) -> [bool; 2] {
        Slot::BOTH.map(|slot| {
            let port = slot.pick(slot_ports(current_ports));
            port.is_some()
                && port != slot.pick([self.port, self.second_port])
                && !slot.pick(is_fixed)
        })
    }

    /// Lets a slot keep its `current_ports` port.
    pub fn keep_port(&mut self, slot: Slot, current_ports: Ports) {
        *slot.pick([&mut self.port, &mut self.second_port]) = slot.pick(slot_ports(current_ports));
    }
}
