//! Builds a [`BalancerView`], the servers of a group as its load balancer needs them, from the
//! node's state.

use std::path::PathBuf;

use baton_agent::server_list::{ServerList, host_of};
use baton_base::id::GroupName;
use baton_base::slot::Slot;
use baton_base::time::Instant;
use baton_protocol::node::Node;
use baton_release::header::ReadHeader as _;
use baton_rollout::member::state::Member;
use baton_traffic::balancer::ports::Ports;
use baton_traffic::balancer::reading::BalancerStatus;

use super::{BalancerServer, BalancerView};

/// Returns `None` if the group does not exist. `list` holds the servers that the balancer has now:
/// a server with several addresses keeps the one that it has there.
pub fn balancer(
    local_node: &Node,
    now: Instant,
    (name, list): (&GroupName, &ServerList),
    socket: PathBuf,
    state_file: PathBuf,
) -> Option<BalancerView> {
    let cluster = local_node.cluster();
    let group = cluster.groups().get(name)?;
    let status = local_node.agent().report(now).balancers.remove(name).map(|sample| sample.status);
    // Behind an external balancer, each server has its own nginx, which needs only the local
    // server.
    let members = group
        .members
        .iter()
        .filter(|(node, _)| !group.has_external_balancer() || **node == local_node.id());
    let members = members
        .filter_map(|(node, membership)| Some((cluster.members().get(node)?, membership.ports)));
    let slots = members
        .flat_map(|(member, ports)| ports.balanced_slots().map(move |slot| (member, ports, slot)));
    let mut servers: Vec<_> = slots
        .map(|(member, ports, slot)| server_view((member, list), ports, slot, status.as_ref()))
        .collect();
    servers.sort_by(|a, b| a.name.cmp(&b.name));
    let release = group.installable_release().and_then(|release| cluster.releases().get(&release));
    let header = release.and_then(|release| release.signed.header().ok());
    Some(BalancerView {
        group: name.to_string(),
        is_http2: header.as_ref().is_some_and(|header| header.is_grpc),
        check_path: header.and_then(|header| header.ready_path),
        has_process: group.stable.map(|_| !group.can_switch_files),
        backend: String::new(),
        watched: group.shared_watchers().next().is_some()
            || group.watchers.contains(&local_node.id()),
        read_here: group.watchers.contains(&local_node.id()),
        may_follow: false,
        balancer: None,
        strategy: group.document.policy.strategy,
        state_file,
        socket,
        servers,
    })
}

fn server_view(
    (member, list): (&Member, &ServerList),
    ports: Ports,
    slot: Slot,
    status: Option<&BalancerStatus>,
) -> BalancerServer {
    let hosts = || member.addresses.iter().map(|it| host_of(it.as_str()));
    let listed_host = list.get(&member.name).and_then(|entry| hosts().find(|it| *it == entry.host));
    let observed_server = match status {
        Some(BalancerStatus::Seen(servers)) => servers.get(&slot.with_name(&member.name)),
        _ => None,
    };
    BalancerServer {
        name: slot.with_name(&member.name).to_string(),
        slot,
        host: listed_host.or_else(|| hosts().next()).map(str::to_owned),
        port: ports.for_slot(slot),
        agent_port: ports.agent_check,
        state: observed_server.map(|server| server.state.clone()),
    }
}
