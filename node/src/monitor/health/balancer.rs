//! Detects common mistakes in the configuration of the balancer beside a node.

use std::collections::{BTreeMap, BTreeSet};

use baton_agent::server_list::ServerList;
use baton_base::id::GroupName;
use baton_base::slot::{ServerName, Slot};
use baton_protocol::node::Node;
use baton_traffic::balancer::config_warning::{BalancerConfigWarning, ConfigImpact};
use baton_traffic::balancer::reading::{AgentCheckState, BalancerReading, BalancerStatus};

use baton_api::fix::Fix;
use baton_api::health::{BalancerFault, BalancerProblem, BalancerWarning};
use baton_balancer::haproxy_checks::HealthSnapshot;
use baton_balancer::haproxy_config::managed_upstream::ManagedUpstream;
use baton_balancer::{HaProxyClient, main_backend};
use baton_host::config::{BalancerKind, Config};

/// Weight that each server line must have. The agent-check responds with a percentage of it.
const REQUIRED_WEIGHT: u32 = 100;

/// Returns the balancer's problems for each of these groups. HAProxy is inspected directly, and
/// nginx is evaluated from the node's last `samples`.
pub(super) async fn problems(
    haproxy: &HaProxyClient,
    groups: &BTreeMap<GroupName, BTreeSet<ServerName>>,
    affinity_groups: &BTreeSet<GroupName>,
    mut samples: BTreeMap<GroupName, BalancerReading>,
    config: &Config,
) -> Vec<BalancerProblem> {
    let mut problems = Vec::new();
    for (group, members) in groups {
        let (balancer, mut faults) = if config.balancer.nginx.contains(group) {
            let faults_in_sample =
                |sample: BalancerReading| find_faults(members, &sample.status, &BTreeMap::new());
            (BalancerKind::Nginx, samples.remove(group).map(faults_in_sample).unwrap_or_default())
        } else {
            let (status, weights) = haproxy.inspect(group).await;
            let mut faults = find_faults(members, &status, &weights);
            add_addresses(haproxy, group, &mut faults).await;
            let lacks_cookie = affinity_groups.contains(group)
                && matches!(&status, BalancerStatus::Seen(servers) if !servers.values().any(|it| it.sticky))
                && haproxy.unbound_servers(group).await.is_none();
            faults.extend(lacks_cookie.then(|| BalancerFault::NotFollowed {
                problem: format!("{group} has affinity, but its backend lacks baton's cookie"),
                fix: format!(
                    "with `mode http` and `balance roundrobin`: {}",
                    Fix::apply_haproxy(group)
                ),
            }));
            (BalancerKind::Haproxy, faults)
        };
        let upstream = ManagedUpstream::load(&config.data_dir, group).ok().flatten();
        if let Some(upstream) = &upstream {
            add_ports(&upstream.list, &mut faults);
        }
        let server_list_problems = upstream
            .into_iter()
            .filter(|_| config.balancer.manages_backends)
            .flat_map(|it| it.problems);
        let faults = server_list_problems
            .map(|(problem, fix)| BalancerFault::NotFollowed { problem, fix })
            .chain(faults);
        problems.extend(faults.map(|fault| BalancerProblem {
            group: group.to_string(),
            balancer,
            fault,
        }));
    }
    problems
}

/// Returns the warnings about the balancer's configuration that apply to their groups.
pub(super) fn warnings(node: &Node) -> Vec<BalancerWarning> {
    let all_warnings = node
        .agent()
        .balancer()
        .warnings
        .iter()
        .flat_map(|(name, group_warnings)| group_warnings.iter().map(move |it| (name, it)));
    let matters = |(name, warning): &(&GroupName, &BalancerConfigWarning)| {
        node.cluster().groups().get(*name).is_some_and(|group| group.is_concerned_by(warning))
    };
    let to_api_warning = |(name, warning): (&GroupName, &BalancerConfigWarning)| BalancerWarning {
        group: name.to_string(),
        problem: warning.problem.clone(),
        fix: warning.fix.clone(),
        may_be_meant: !matches!(warning.impact, ConfigImpact::Harm | ConfigImpact::Unused),
    };
    all_warnings.filter(matters).map(to_api_warning).collect()
}

/// Adds the ports and the address from the server list to each fault about an unreachable agent.
fn add_ports(list: &ServerList, faults: &mut [BalancerFault]) {
    for fault in faults {
        if let BalancerFault::AgentUnreachable { server, address, ports } = fault
            && let Some(entry) = server.parse().ok().and_then(|name| list.get(&name))
        {
            let service_ports =
                entry.ports.balanced_slots().filter_map(|slot| entry.ports.for_slot(slot));
            *ports = entry.ports.agent_check.into_iter().chain(service_ports).collect();
            *address = address.or(entry.ip);
        }
    }
}

/// Adds the address that HAProxy uses to each fault about an unreachable agent.
async fn add_addresses(haproxy: &HaProxyClient, group: &GroupName, faults: &mut [BalancerFault]) {
    let Ok(checks) = HealthSnapshot::read(&haproxy.socket).await else { return };
    let backend = haproxy.backends.get(group).map(|it| main_backend(it));
    for fault in faults {
        if let BalancerFault::AgentUnreachable { server, address, .. } = fault {
            let mut in_backend = checks.servers.iter().filter(|it| Some(&*it.backend) == backend);
            *address = in_backend
                .find(|it| it.name.to_string() == *server)
                .and_then(|it| Some(it.address?.ip()));
        }
    }
}

fn find_faults(
    members: &BTreeSet<ServerName>,
    status: &BalancerStatus,
    weights: &BTreeMap<ServerName, u32>,
) -> Vec<BalancerFault> {
    let servers = match status {
        BalancerStatus::Unreadable { reason } => {
            return vec![BalancerFault::Unreadable { reason: reason.clone() }];
        }
        BalancerStatus::Seen(servers) => servers,
    };
    let fault = |name: &ServerName| {
        let server = name.to_string();
        let Some(backend_server) = servers.get(name) else {
            return Some(BalancerFault::MissingServer { server });
        };
        match (backend_server.agent_check, weights.get(name)) {
            (AgentCheckState::Missing, _) => Some(BalancerFault::NoAgentCheck { server }),
            (AgentCheckState::Unreachable, _) => {
                (name.slot == Slot::First).then_some(BalancerFault::AgentUnreachable {
                    server,
                    address: None,
                    ports: Vec::new(),
                })
            }
            (AgentCheckState::Works, Some(weight)) if *weight != REQUIRED_WEIGHT => {
                Some(BalancerFault::Weight { server, weight: *weight })
            }
            (AgentCheckState::Works, _) => None,
        }
    };
    members.iter().filter_map(fault).collect()
}

#[cfg(test)]
mod tests {
    use baton_traffic::balancer::reading::BackendServer;

    use super::*;

    fn name(text: &str) -> ServerName {
        text.parse().unwrap()
    }

    #[test]
    fn only_the_first_fault_of_each_member_is_reported() {
        let server = |agent| BackendServer { agent_check: agent, ..BackendServer::up() };
        let seen = BalancerStatus::Seen(BTreeMap::from([
            (name("web1"), server(AgentCheckState::Works)),
            (name("web2"), server(AgentCheckState::Works)),
            (name("web3"), server(AgentCheckState::Missing)),
            (name("web4"), server(AgentCheckState::Unreachable)),
        ]));
        let members = ["web1", "web2", "web3", "web4", "web5"].map(name).into();
        let weights = BTreeMap::from([(name("web1"), 100), (name("web2"), 1), (name("web3"), 1)]);
        let server = |text: &str| text.to_owned();
        assert_eq!(
            find_faults(&members, &seen, &weights),
            [
                BalancerFault::Weight { server: server("web2"), weight: 1 },
                BalancerFault::NoAgentCheck { server: server("web3") },
                BalancerFault::AgentUnreachable {
                    server: server("web4"),
                    address: None,
                    ports: Vec::new()
                },
                BalancerFault::MissingServer { server: server("web5") },
            ]
        );
    }

    #[test]
    fn unreadable_balancer_is_a_single_fault() {
        let status = BalancerStatus::Unreadable { reason: "no socket".to_owned() };
        let faults = find_faults(&[name("web1"), name("web2")].into(), &status, &BTreeMap::new());
        assert_eq!(faults, [BalancerFault::Unreadable { reason: "no socket".to_owned() }]);
    }
}
