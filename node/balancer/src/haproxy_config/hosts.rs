//! Resolves the host names in a balancer's configuration, to match its servers with nodes.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _};
use std::sync::{Mutex, PoisonError};

use baton_agent::server_list::host_of;

use baton_api::view::NodeView;

/// Returns a caching resolver. A host on this machine also resolves to the loopback addresses,
/// because HAProxy may reach a local service through them.
pub fn resolver() -> impl Fn(&str) -> Vec<IpAddr> {
    let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
    let local_ips = Vec::from_iter(
        interfaces.iter().map(if_addrs::Interface::ip).filter(|it| !it.is_loopback()),
    );
    let cache = Mutex::new(BTreeMap::new());
    move |host: &str| {
        let resolve = || {
            let socket_addresses = (host, 0).to_socket_addrs().into_iter().flatten();
            let mut host_ips = Vec::from_iter(socket_addresses.map(|it| it.ip().to_canonical()));
            if host_ips.iter().any(|it| local_ips.contains(it)) {
                host_ips.extend([IpAddr::from(Ipv4Addr::LOCALHOST), Ipv6Addr::LOCALHOST.into()]);
            }
            host_ips
        };
        cache
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .entry(host.to_owned())
            .or_insert_with(resolve)
            .clone()
    }
}

/// Returns a [`resolver`] that resolves a node's host to the node's other addresses as well, unless
/// another node has announced them too.
pub(crate) fn resolver_with_nodes(nodes: &[NodeView]) -> impl Fn(&str) -> Vec<IpAddr> + use<> {
    let is_unique = |address: &&String| {
        nodes
            .iter()
            .filter(|node| node.addresses.iter().any(|it| host_of(it) == host_of(address)))
            .count()
            == 1
    };
    let unique_ips = |node: &NodeView| {
        let ips = node.addresses.iter().filter(is_unique);
        Vec::from_iter(ips.filter_map(|address| Some(address.parse::<SocketAddr>().ok()?.ip())))
    };
    let (ips_by_node, lookup) = (Vec::from_iter(nodes.iter().map(unique_ips)), resolver());
    move |host| {
        let host_ips = lookup(host);
        let same_node_ips =
            ips_by_node.iter().filter(|ips| ips.iter().any(|it| host_ips.contains(it))).flatten();
        host_ips.iter().chain(same_node_ips).copied().collect()
    }
}
