//! Computes the group definitions that this node should run with, and when a slot can move to a new
//! port. A slot is one of the two places, each with its own port, in which a server can run an
//! instance of a service.

use std::collections::BTreeMap;

use crate::node::Node;
use baton_base::id::GroupName;
use baton_base::slot::Slot;
use baton_base::time::Instant;
use baton_document::stored::LocalDefinition;
use baton_rollout::log::command::ClusterCommand;

impl Node {
    /// Returns for each slot of a group whether it must move to another port.
    pub(super) fn moving_slots(&self, name: &GroupName) -> [bool; 2] {
        let group = self.cluster().groups().get(name).filter(|group| group.is_defined);
        let fixed_ports = self.config.fixed_ports.get(name).copied().unwrap_or_default();
        group
            .zip(self.config.groups.get(name))
            .map(|(group, current_ports)| group.document.moving_slots(*current_ports, fixed_ports))
            .unwrap_or_default()
    }

    /// Returns the definitions for the next start of the daemon; `None` if the current ones must
    /// stay. A slot that is still in use keeps its port. `has_node_toml_section` returns whether
    /// `node.toml` has a section for a group.
    pub fn definitions(
        &self,
        now: Instant,
        has_node_toml_section: impl Fn(&GroupName) -> bool,
    ) -> Option<BTreeMap<GroupName, LocalDefinition>> {
        // An old state of the log may lack a group whose service runs.
        let mut definitions = self
            .cluster()
            .definitions_for(self.id(), has_node_toml_section)
            .filter(|_| self.agent.has_current_log())?;
        for (name, definition) in &mut definitions {
            for slot in Slot::BOTH {
                if slot.pick(self.moving_slots(name)) && !self.agent.is_vacant(now, name, slot) {
                    definition.layout.keep_port(slot, *self.config.groups.get(name)?);
                }
            }
        }
        Some(definitions)
    }

    /// Whether `command` is a `Begin` that must wait until the log has this node's new ports. The
    /// leader compares the balancers with the ports in the log.
    pub(super) fn awaits_port_announcement(&self, command: &ClusterCommand) -> bool {
        let ClusterCommand::Begin { permit, .. } = command else { return false };
        let is_unannounced = || {
            let name = &self.cluster().permits().get(permit)?.step()?.group;
            let group = self.cluster().groups().get(name)?;
            let ports_differ =
                group.members.get(&self.id())?.ports != *self.config.groups.get(name)?;
            Some(ports_differ && !group.settings.edits.former_ports.is_empty())
        };
        is_unannounced().unwrap_or(false)
    }

    /// Returns whether any slot is waiting to change its port.
    pub fn has_moving_slots(&self) -> bool {
        self.config.groups.keys().any(|name| self.moving_slots(name).contains(&true))
    }
}
