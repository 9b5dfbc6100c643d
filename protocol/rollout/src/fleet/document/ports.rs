//! Change of a group's ports in service (rule Ports of `docs/safety.md`). Each slot keeps its port until no user depends on it.

use crate::fleet::group::Ports;
use crate::fleet::settings::definition::Layout;
use crate::slot::Slot;

/// Returns the port of each slot.
pub fn of_slots(ports: Ports) -> [Option<u16>; 2] {
    [ports.service, ports.of(Slot::Second).filter(|_| ports.has_second())]
}

impl Layout {
    /// Returns for each slot whether it is to give up its `present` port. A port from `node.toml` is `fixed`.
    pub fn moving_slots(&self, present: Ports, fixed: [bool; 2]) -> [bool; 2] {
        Slot::BOTH.map(|slot| {
            let port = slot.pick(of_slots(present));
            port.is_some() && port != slot.pick([self.port, self.second_port]) && !slot.pick(fixed)
        })
    }

    /// Lets a slot keep its `present` port.
    pub fn hold(&mut self, slot: Slot, present: Ports) {
        *slot.pick([&mut self.port, &mut self.second_port]) = slot.pick(of_slots(present));
    }
}
