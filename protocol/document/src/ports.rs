//! Changing the ports of a group that is in service (rule Ports of `docs/safety.md`). Each of a
//! server's two slots keeps its port until no traffic depends on it.

use crate::stored::StoredDocument;
use baton_base::slot::Slot;
use baton_traffic::balancer::external::IpNetwork;
use baton_traffic::balancer::ports::Ports;

/// Returns the port of each slot.
pub fn slot_ports(ports: Ports) -> [Option<u16>; 2] {
    [ports.service, ports.for_slot(Slot::Second).filter(|_| ports.has_second_port())]
}

impl StoredDocument {
    /// Returns whether changing from `self` to `next` moves or removes a port.
    pub fn loses_port(&self, next: &Self) -> bool {
        [(self.port, next.port), (self.second_port, next.second_port)]
            .iter()
            .any(|(old, new)| old.is_some() && old != new)
    }

    /// Returns, for each slot, whether it must give up its port in `current_ports`. `is_fixed`
    /// marks the ports that `node.toml` sets, which never move.
    pub fn moving_slots(&self, current_ports: Ports, is_fixed: [bool; 2]) -> [bool; 2] {
        Slot::BOTH.map(|slot| {
            let port = slot.pick(slot_ports(current_ports));
            port.is_some()
                && port != slot.pick([self.port, self.second_port])
                && !slot.pick(is_fixed)
        })
    }

    /// Lets a slot keep its port in `current_ports`.
    pub fn keep_port(&mut self, slot: Slot, current_ports: Ports) {
        *slot.pick([&mut self.keys.port, &mut self.keys.second_port]) =
            slot.pick(slot_ports(current_ports));
    }
}

/// Beginning of an entry of `intended` that names a further client.
pub const FACT_PREFIX: &str = "open-port:";

/// Subject of such an entry that lets everyone in.
pub const ANY_CLIENT: &str = "any";

/// Rejects an entry of `intended` that is meant to name a client, and does not.
pub fn check_fact(fact: &str) -> Result<(), String> {
    match fact.strip_prefix(FACT_PREFIX) {
        Some(subject) if subject != ANY_CLIENT && subject.parse::<IpNetwork>().is_err() => {
            Err(format!(
                "{FACT_PREFIX} takes an IP address, a network such as 10.0.0.0/16, or {ANY_CLIENT}"
            ))
        }
        _ => Ok(()),
    }
}
