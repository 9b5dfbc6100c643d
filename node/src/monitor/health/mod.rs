//! Self-check of a node, for `baton doctor`: what the replicated state does not tell.

mod balancer;
mod reach;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use baton_protocol::agent::balancer::BalancerReading;
use baton_protocol::agent::report::{Condition, ServiceReport};
use baton_protocol::fleet::group::{Group, Standing};
use baton_protocol::id::{GroupName, NodeId};
use baton_protocol::membership::FULL_MESH_MAX;
use baton_protocol::node::Node;
use baton_protocol::slot::ServerName;
use baton_protocol::time::Instant;
use futures::future::join_all;
use serde::{Deserialize, Serialize};

use baton_api::health::{BalancerRemark, NodeHealth, ServiceProblem};
use baton_balancer::HaProxy;
use baton_files::paths::current_link;
use baton_host::clock::wall_ms;
use baton_host::config::Config;
use baton_host::follower_state;
use baton_service::fitness::Fitness;
use baton_service::systemd;
use reach::Target;

/// Query by which a node asks another one for its self-check. All other queries are JSON for the leader.
pub(crate) const QUESTION: &[u8] = b"health";

/// Result of a self-check on its way to the node that asked.
#[derive(Serialize, Deserialize)]
struct Sent {
    /// Wall-clock time of the sender, in milliseconds since 1970.
    at_ms: i64,
    health: NodeHealth,
}

/// Decodes the answer of another node, and compares its clock with that of this node.
pub(crate) fn receive(answer: &[u8]) -> Option<NodeHealth> {
    let Sent { at_ms, health } = serde_json::from_slice(answer).ok()?;
    Some(NodeHealth { clock_ahead_ms: at_ms.saturating_sub(wall_ms()), ..health })
}

/// Returns the nodes to ask for a self-check. In a large mesh, these are only the neighbors of this node.
pub(crate) fn nodes_to_ask(node: &Node) -> Vec<(NodeId, String)> {
    let members = node.fleet().members();
    let neighbors: BTreeSet<_> = node.connected().chain([node.id()]).collect();
    let asked = |id: &NodeId| members.len() <= FULL_MESH_MAX || neighbors.contains(id);
    let asked = members.iter().filter(|(id, _)| asked(id));
    asked.map(|(id, member)| (*id, member.name.to_string())).collect()
}

/// Self-check that has not run yet, with the parts of the node's state that it needs.
pub(crate) struct SelfCheck {
    node: String,
    config: Arc<Config>,
    targets: Vec<Target>,
    services: Vec<ServiceProblem>,
    /// All groups of the mesh. A node can follow a source for any of them.
    all_groups: Vec<GroupName>,
    undelivered: Vec<String>,
    haproxy: HaProxy,
    readings: BTreeMap<GroupName, BalancerReading>,
    remarks: Vec<BalancerRemark>,
    adopted: Vec<GroupName>,
    /// Members of the groups whose balancer the node reads.
    groups: BTreeMap<GroupName, BTreeSet<ServerName>>,
}

impl SelfCheck {
    pub(crate) fn new(
        node: &Node,
        now: Instant,
        config: &Arc<Config>,
        undelivered: Vec<String>,
    ) -> Self {
        let (fleet, own) = (node.fleet(), node.id());
        // In a large mesh, each node needs the voters, and few others.
        let needed = |id: &NodeId| {
            *id != own && (fleet.members().len() <= FULL_MESH_MAX || fleet.votes(*id))
        };
        let targets = fleet.members().iter().filter(|(id, _)| needed(id));
        let names = |group: &Group| {
            let members = group
                .members
                .iter()
                .filter(|(id, _)| group.behind().is_none() || **id == node.id())
                .filter_map(|(id, it)| Some((fleet.members().get(id)?, it.ports)));
            members
                .flat_map(|(member, ports)| ports.balanced().map(|slot| slot.of(&member.name)))
                .collect()
        };
        let adopted = config.groups.iter().filter(|(_, group)| group.unit.is_adopted());
        let backends = &config.balancer.backends;
        let groups = fleet
            .groups()
            .iter()
            .filter(|(name, _)| config.balancer.groups().any(|(it, _)| it == *name));
        Self {
            node: fleet.members().get(&own).map_or_else(|| own.short(), |it| it.name.to_string()),
            config: Arc::clone(config),
            targets: targets.map(|(_, member)| Target::from(member)).collect(),
            services: services(node, now, config),
            all_groups: fleet.groups().keys().cloned().collect(),
            undelivered,
            adopted: adopted.map(|(name, _)| name.clone()).collect(),
            remarks: balancer::remarks(node),
            readings: node.agent().report(now).balancers,
            haproxy: HaProxy {
                socket: config.balancer.haproxy.clone(),
                backends: backends.clone(),
            },
            groups: groups.map(|(name, group)| (name.clone(), names(group))).collect(),
        }
    }

    /// Runs the check, and returns the answer to the node that asked.
    pub(crate) async fn run(self) -> Vec<u8> {
        let reached = join_all(self.targets.iter().map(Target::dial));
        let (reached, balancer) = tokio::join!(
            reached,
            balancer::problems(&self.haproxy, &self.groups, self.readings, &self.config)
        );
        let disk = rustix::fs::statvfs(&self.config.data_dir).ok();
        // A unit stays adopted if somebody only deletes it from `node.toml`.
        let (mounted, mut adopted) = (systemd::drop_in::mounted_links(), self.adopted);
        for group in &self.all_groups {
            if mounted.contains(&current_link(&self.config.data_dir, group))
                && !adopted.contains(group)
            {
                adopted.push(group.clone());
            }
        }
        let config = Arc::clone(&self.config);
        let variables = tokio::task::spawn_blocking(move || {
            let all = config
                .groups
                .keys()
                .map(|group| (group.clone(), Fitness::of(&config, group).variables));
            all.filter(|(_, problems)| !problems.is_empty()).collect()
        });
        let health = NodeHealth {
            variables: variables.await.unwrap_or_default(),
            has_open_page: self.config.monitoring.web_listen.is_some()
                && self.config.monitoring.web_sign_in == Some(false),
            node: self.node,
            clock_ahead_ms: 0,
            disk_free_bytes: disk.map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize)),
            disk_free_inodes: crate::disk::free_inodes(&self.config.data_dir),
            addresses: if_addrs::get_if_addrs()
                .unwrap_or_default()
                .iter()
                .map(if_addrs::Interface::ip)
                .collect(),
            unreachable: reached.into_iter().flatten().collect(),
            services: self.services,
            balancer,
            remarks: self.remarks,
            followers: follower_state::load(&self.config.data_dir, &self.all_groups),
            version: crate::VERSION.to_owned(),
            undelivered: self.undelivered,
            adopted,
        };
        serde_json::to_vec(&Sent { at_ms: wall_ms(), health }).unwrap_or_default()
    }
}

/// Returns the services of this node that are not ready.
fn services(node: &Node, now: Instant, config: &Config) -> Vec<ServiceProblem> {
    let fleet = node.fleet();
    let was_ready = |group: &GroupName| {
        let member = fleet.groups().get(group).and_then(|group| group.members.get(&node.id()));
        member.is_some_and(|member| member.standing != Standing::New)
    };
    let problem = |(group, service): (GroupName, ServiceReport)| {
        let is_dead = matches!(service.condition, Condition::Dead { .. });
        let (Condition::Unready { reason } | Condition::Dead { reason }) = service.condition else {
            return None;
        };
        let settings =
            config.groups.get(&group).filter(|_| is_dead && systemd::runs_this_process());
        let failed_unit = settings.map(|settings| settings.unit_of(service.slot).name);
        Some(ServiceProblem {
            was_ready: was_ready(&group),
            group: group.to_string(),
            reason,
            failed_unit,
        })
    };
    node.agent().report(now).services.into_iter().filter_map(problem).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clock_of_another_node_is_compared_with_the_own_one() {
        let sent = Sent { at_ms: wall_ms() - 60_000, health: NodeHealth::default() };
        let received = receive(&serde_json::to_vec(&sent).unwrap()).unwrap();
        assert!((-70_000..=-60_000).contains(&received.clock_ahead_ms), "{received:?}");
        assert!(receive(b"").is_none(), "an empty answer is none");
    }
}
