//! Finds the addresses at which other machines can reach this one.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::Path;

use baton_host::connection::ProbedNode;
use baton_host::{external_address, tcp_table};
use baton_mesh::membership::NodeAddress;
use if_addrs::IfOperStatus;

/// Number of addresses that a node advertises: as many as the mesh accepts per member.
const ADDRESSES_MAX: usize = 4;

/// Name prefixes of the bridges that container engines and hypervisors create. Such a bridge has
/// the same address on every host, so another host would reach itself there.
const HOST_ONLY_INTERFACES: [&str; 7] =
    ["docker", "br-", "podman", "cni", "virbr", "lxcbr", "lxdbr"];

/// Returns the sockets to bind for `address`. As with most servers on Linux, `[::]` means all
/// addresses including IPv4, but libp2p needs one socket per family. The kernel may lack IPv6.
pub(super) fn listen_addresses(address: SocketAddr) -> Vec<SocketAddr> {
    if address.is_ipv4() || !address.ip().is_unspecified() {
        return vec![address];
    }
    let v4 = SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), address.port());
    match UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)) {
        Ok(_) => vec![address, v4],
        Err(_) => vec![v4],
    }
}

/// Returns where others reach a node that listens on `listening`, the most likely address first.
/// Loopback addresses are used only on a machine that has no others.
pub(super) fn discover(
    listening: &[SocketAddr],
    bootstrap: &[NodeAddress],
    data_dir: &Path,
) -> Vec<NodeAddress> {
    let mut candidates: Vec<_> = routed_addresses(bootstrap).chain(interface_addresses()).collect();
    candidates.retain(|ip| !ip.is_loopback());
    // Second: servers in the same network use the first address, and no limit cuts this one off.
    if let Some(external) = external_address::load(data_dir).filter(|_| !candidates.is_empty()) {
        candidates.insert(1, external);
    }
    candidates.extend([IpAddr::from(Ipv4Addr::LOCALHOST), Ipv6Addr::LOCALHOST.into()]);
    choose(listening, &candidates)
}

/// Returns whether only this machine can reach an address.
pub(super) fn is_loopback(address: &NodeAddress) -> bool {
    address.as_str().parse::<SocketAddr>().is_ok_and(|it| it.ip().is_loopback())
}

/// Returns whether a probe has reached the daemon that listens on `listening` on this machine.
pub(super) fn is_local(probe: &ProbedNode, listening: &[SocketAddr]) -> bool {
    let is_listened_on =
        |address: SocketAddr| listening.iter().any(|it| it.port() == address.port());
    // Only an address of this machine can be bound.
    let is_direct = is_listened_on(probe.remote) && UdpSocket::bind((probe.remote.ip(), 0)).is_ok();
    // NAT can send the connection back to this machine, and keeps its source port.
    is_direct
        || (tcp_table::connections(std::process::id()).unwrap_or_default().iter())
            .any(|it| is_listened_on(it.local) && it.peer.port() == probe.local.port())
}

fn choose(listening: &[SocketAddr], candidates: &[IpAddr]) -> Vec<NodeAddress> {
    let mut addresses: Vec<SocketAddr> = Vec::new();
    let specific_addresses = listening.iter().filter(|address| !address.ip().is_unspecified());
    addresses.extend(specific_addresses);
    for ip in candidates {
        let is_wildcard_for_ip = |address: &&SocketAddr| {
            address.ip().is_unspecified() && address.is_ipv4() == ip.is_ipv4()
        };
        let Some(port) = listening.iter().find(is_wildcard_for_ip).map(SocketAddr::port) else {
            continue;
        };
        let address = SocketAddr::new(*ip, port);
        let is_useful = !ip.is_loopback() || addresses.is_empty();
        if is_useful && !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    let texts = addresses.iter().take(ADDRESSES_MAX).map(ToString::to_string);
    texts.filter_map(|text| text.parse().ok()).collect()
}

/// Returns the local addresses from which this machine reaches the bootstrap nodes and the
/// internet. Connecting a datagram socket sends nothing: it only consults the routing table. The
/// last two targets are in networks that are reserved for documentation (RFC 5737, RFC 3849).
fn routed_addresses(bootstrap: &[NodeAddress]) -> impl Iterator<Item = IpAddr> {
    let targets =
        bootstrap.iter().map(NodeAddress::as_str).chain(["192.0.2.1:9", "[2001:db8::1]:9"]);
    // Host names are not resolved: that may be slow, and the interfaces provide the remaining
    // addresses.
    targets.filter_map(|target| {
        let target: SocketAddr = target.parse().ok()?;
        let wildcard_ip: IpAddr = match target {
            SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        let socket = UdpSocket::bind((wildcard_ip, 0)).ok()?;
        socket.connect(target).ok()?;
        let ip = socket.local_addr().ok()?.ip();
        (!ip.is_unspecified()).then_some(ip)
    })
}

/// Returns the addresses of the interfaces that are up, IPv4 first.
fn interface_addresses() -> impl Iterator<Item = IpAddr> {
    let mut interfaces = if_addrs::get_if_addrs().unwrap_or_default();
    interfaces.retain(|interface| {
        let is_host_only =
            HOST_ONLY_INTERFACES.iter().any(|prefix| interface.name.starts_with(prefix));
        // A link-local address is of no use without the name of the interface.
        interface.oper_status != IfOperStatus::Down && !interface.is_link_local() && !is_host_only
    });
    interfaces.sort_by_key(|it| it.ip().is_ipv6());
    interfaces.into_iter().map(|it| it.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(listening: &[&str], candidates: &[&str]) -> Vec<String> {
        let listening: Vec<_> = listening.iter().map(|it| it.parse().unwrap()).collect();
        let candidates: Vec<_> = candidates.iter().map(|it| it.parse().unwrap()).collect();
        choose(&listening, &candidates).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn loopback_is_advertised_only_as_a_last_resort() {
        let lo = ["127.0.0.1", "::1"];
        assert_eq!(chosen(&["0.0.0.0:7400"], &lo), ["127.0.0.1:7400"]);
        let candidates = [&["10.0.0.1"], &lo[..]].concat();
        assert_eq!(chosen(&["0.0.0.0:7400"], &candidates), ["10.0.0.1:7400"]);
        assert_eq!(chosen(&["127.0.0.1:7400"], &candidates), ["127.0.0.1:7400"]);
    }

    #[test]
    fn advertised_addresses_are_unique_limited_and_of_a_bound_family() {
        let all = ["10.0.0.1", "fd00::1", "10.0.0.1", "10.1.0.1", "10.2.0.1", "10.3.0.1"];
        let v4 = ["10.0.0.1:74", "10.1.0.1:74", "10.2.0.1:74", "10.3.0.1:74"];
        assert_eq!(chosen(&["0.0.0.0:74"], &all), v4);
        assert_eq!(chosen(&["[::]:74"], &all), ["[fd00::1]:74"]);
        let both = ["10.0.0.1:74", "[fd00::1]:74", "10.1.0.1:74", "10.2.0.1:74"];
        assert_eq!(chosen(&["[::]:74", "0.0.0.0:74"], &all), both);
    }
}
