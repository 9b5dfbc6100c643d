//! Probes the addresses of a server that announces several, to find the one that the balancer
//! should use. The rule that chooses among the results is in `baton_rollout`.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use baton_agent::server_list::host_of;
use baton_base::id::NodeId;
use baton_base::slot::Slot;
use baton_operations::address_choice::{self, AddressPreference, AddressProbe};
use baton_traffic::balancer::ports::Ports;
use futures::StreamExt as _;
use futures::future::join_all;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::haproxy_config::handover::server_list_from_view;
use baton_api::view::{BalancerView, NodeView};
use baton_host::connection::identify_node;

/// Leaves time for one retransmission.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);

const CONCURRENT_PROBES_MAX: usize = 32;

/// Server whose addresses are probed.
pub struct ProbeTarget<'a> {
    /// Identity that the daemon at an address must prove.
    pub node: NodeId,
    /// Addresses of its daemon, as `host:port`.
    pub announced: Vec<&'a str>,
    /// Ports that the balancer needs to reach.
    pub ports: Ports,
}

impl ProbeTarget<'_> {
    /// Returns the index in `announced` of the address that this machine should use. `current` is
    /// the index of the address in use.
    pub async fn choose_address(
        &self,
        current: Option<usize>,
        preference: AddressPreference,
    ) -> usize {
        let ip_in_use = current.and_then(|at| ip_of(self.announced.get(at)?));
        let first_private = self
            .announced
            .iter()
            .filter_map(|it| ip_of(it))
            .find(|it| baton_mesh::diagnosis::is_private(*it));
        let is_preferred = |ip: &IpAddr| {
            preference == AddressPreference::KeepCurrent || first_private.is_none_or(|it| it == *ip)
        };
        // Usually the address in use works, and no identity check is needed.
        let keeps_current = match ip_in_use.filter(is_preferred) {
            _ if self.announced.len() < 2 => true,
            Some(ip) => {
                matches!(
                    self.probe(ip).await,
                    AddressProbe { has_service: true, has_agent: true, .. }
                )
            }
            None => false,
        };
        if keeps_current {
            return current.unwrap_or(0);
        }
        let probes = join_all(self.announced.iter().map(|address| async move {
            // On this network, a private address may belong to another machine.
            let (_, verified_address) =
                identify_node(address).await.filter(|(node, _)| *node == self.node)?;
            Some(self.probe(verified_address.ip().to_canonical()).await)
        }));
        address_choice::choose(&probes.await, current, preference)
    }

    async fn probe(&self, ip: IpAddr) -> AddressProbe {
        let accepts = |port| accepts_connection(ip, port);
        let second_port =
            self.ports.for_slot(Slot::Second).filter(|_| self.ports.has_second_port());
        let (first_slot_accepts, second_slot_accepts, agent_accepts) = tokio::join!(
            accepts(self.ports.service),
            accepts(second_port),
            accepts(self.ports.agent_check)
        );
        AddressProbe {
            ip,
            has_service: first_slot_accepts || second_slot_accepts,
            has_agent: agent_accepts || self.ports.agent_check.is_none(),
        }
    }
}

async fn accepts_connection(ip: IpAddr, port: Option<u16>) -> bool {
    let Some(port) = port else { return false };
    matches!(timeout(CONNECT_TIMEOUT, TcpStream::connect((ip, port))).await, Ok(Ok(_)))
}

fn ip_of(address: &str) -> Option<IpAddr> {
    address.parse::<SocketAddr>().ok().map(|it| it.ip())
}

/// Sets the host of each server in `view` to an address that this machine can reach.
/// `is_in_use(name, host)` says whether the balancer already uses that host.
pub(crate) async fn choose_addresses(
    view: &mut BalancerView,
    nodes: &[NodeView],
    is_in_use: impl Fn(&str, &str) -> bool,
) {
    let (list, is_in_use) = (server_list_from_view(view, nodes), &is_in_use);
    let probes = nodes.iter().filter_map(|node| {
        let entry = list.get(&node.name.parse().ok()?)?;
        let announced = Vec::from_iter(node.addresses.iter().map(String::as_str));
        let current = announced.iter().position(|it| is_in_use(&node.name, host_of(it)));
        let target = ProbeTarget { node: entry.node, announced, ports: entry.ports };
        Some(async move {
            (
                &node.name,
                node.addresses
                    .get(target.choose_address(current, AddressPreference::KeepCurrent).await),
            )
        })
    });
    let chosen_addresses: Vec<_> = futures::stream::iter(Vec::from_iter(probes))
        .buffer_unordered(CONCURRENT_PROBES_MAX)
        .collect()
        .await;
    for (name, address) in chosen_addresses {
        for server in view
            .servers
            .iter_mut()
            .filter(|entry| entry.name == entry.slot.with_name(name).to_string())
        {
            server.host = address.map(|it| host_of(it).to_owned());
        }
    }
}

/// Returns a predicate for whether the local balancer already has the server `name` at `host`,
/// according to `view`.
pub(crate) fn hosts_in_use(view: &BalancerView) -> impl Fn(&str, &str) -> bool + use<> {
    let servers = if view.read_here { view.servers.clone() } else { Vec::new() };
    move |name, host| {
        servers.iter().any(|server| server.name == name && server.host.as_deref() == Some(host))
    }
}
