//! Explains why a balancer sends nothing to a server, or could not follow its update.

use super::{GroupNodes, GroupTraffic};
use crate::balancer::reading::AgentCheckState;
use baton_base::id::NodeId;
use baton_base::slot::Slot;
use baton_problem::fix::{Explanation, Fix, explain};

impl<'a, N: GroupNodes<'a>> GroupTraffic<'a, N> {
    /// Names a balancer that sends nothing to `node`, and the state that it reports.
    pub fn describe_exclusion(self, node: NodeId) -> Option<String> {
        let entry = &self.active_entry_name(node)?;
        self.backends_for(node).find_map(|(watcher, servers)| match servers.get(entry) {
            Some(server) if server.gets_requests => None,
            Some(server) => Some(format!("{watcher}'s balancer has {entry} in {}", server.state)),
            None => Some(format!("{watcher}'s balancer has no server {entry}")),
        })
    }

    /// Describes why no balancer is seen to send to `node`.
    pub fn describe_missing_traffic(self, node: NodeId) -> Option<String> {
        let read_problem = || self.local_nginx_problem(node).or_else(|| self.read_problem());
        self.describe_exclusion(node).or_else(|| Some(read_problem()?.text))
    }

    /// Describes a balancer that could not follow an update of `node`, with the fix.
    pub fn update_blocker(self, node: NodeId) -> Option<Explanation> {
        let local_problem =
            self.local_nginx_problem(node).filter(|_| !self.ignored_watchers().contains(&node));
        local_problem.or_else(|| self.stale_port_blocker(node)).or_else(|| {
            self.nodes.ports(node).balanced_slots().find_map(|slot| self.slot_blocker(node, slot))
        })
    }

    fn slot_blocker(self, node: NodeId, slot: Slot) -> Option<Explanation> {
        let entry = self.entry_name(node, slot)?;
        self.backends_for(node).find_map(|(watcher, servers)| {
            let balancer = |state: String| explain(format!("{watcher}'s balancer {state}"));
            let on_watcher = format!(", on {watcher}: ");
            Some(match servers.get(&entry) {
                None if self.adds_second_port && slot == Slot::Second => {
                    balancer(format!("does not have {entry} yet"))
                        .append(". Its daemon adds a new second port within seconds; if not")
                        .suggest(&on_watcher, Fix::doctor().on(watcher))
                }
                None => balancer(format!("has no server {entry}; to add it"))
                    .suggest(&on_watcher, Fix::apply_haproxy(self.name).on(watcher))
                    .suggest(", or ", Fix::apply_nginx(self.name).on(watcher)),
                Some(_) if !self.nodes.ports(node).has_second_port() => return None,
                // A shift to the other slot would end the maintenance that an admin has set.
                Some(server) if server.is_disabled() => {
                    balancer(format!("has {entry} in {}: set it ready there", server.state))
                }
                // The balancer would send to a new instance as soon as it listens.
                Some(server) if server.agent_check != AgentCheckState::Works => {
                    balancer(format!("does not reach the agent-check of {entry}"))
                        .append(server.address_suffix())
                        .append("; to find the cause")
                        .suggest(&on_watcher, Fix::doctor().on(watcher))
                }
                Some(_) => return None,
            })
        })
    }

    /// Describes a balancer that still lists a slot of `node` at a port that the slot has given up.
    pub fn stale_port_blocker(self, node: NodeId) -> Option<Explanation> {
        let ports = self.nodes.ports(node);
        ports.balanced_slots().filter(|_| !self.former_ports.is_empty()).find_map(|slot| {
            let entry = self.entry_name(node, slot)?;
            self.backends_for(node).find_map(|(watcher, servers)| {
                let port = servers.get(&entry)?.address?.port();
                (self.former_ports.contains(&port) && ports.for_slot(slot) != Some(port)).then(
                    || {
                        explain(format!("{watcher}'s balancer still has {entry} at port {port}"))
                            .suggest(". Its daemon follows within seconds; if not: ", Fix::doctor())
                    },
                )
            })
        })
    }

    /// Names a balancer whose own health check fails on the spare instance of `node`.
    pub fn unreachable_spare(self, node: NodeId) -> Option<String> {
        let slot = self.nodes.active_slot(node).other();
        let entry = self.entry_name(node, slot)?;
        let (watcher, server) = self.backends_for(node).find_map(|(watcher, servers)| {
            Some((watcher, servers.get(&entry).filter(|it| it.fails_check)?))
        })?;
        let port = self.nodes.ports(node).for_slot(slot).unwrap_or_default();
        Some(format!(
            "the health check of {watcher}'s balancer fails on {entry}{}: open its port {port} to \
             {watcher}",
            server.address_suffix()
        ))
    }
}
