//! Chooses the value of `${listen_ip}`, the address on which a service listens.
//!
//! It is `::` only where a balancer has to connect by IPv6. On `::`, a service sees IPv4 clients at
//! mapped addresses, which many lists of trusted proxies do not match, and it is open to a network
//! that the firewall may not cover.

use core::net::IpAddr;

/// Takes the hosts that each server announces: this one, and the group's balancers.
pub(super) fn needs_ipv6<'a>(mut servers: impl Iterator<Item = &'a Vec<String>>) -> bool {
    servers.any(|hosts| {
        let ips = hosts.iter().filter_map(|it| it.trim_matches(['[', ']']).parse::<IpAddr>().ok());
        // Some providers give an IPv6-only server an address of RFC 6598, which leads nowhere.
        let is_usable_ipv4 =
            |ip| matches!(ip, IpAddr::V4(ip) if !matches!(ip.octets(), [100, 64..128, ..]));
        ips.clone().any(|ip| ip.is_ipv6()) && !ips.clone().any(is_usable_ipv4)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ipv6_is_needed_only_if_one_side_has_nothing_else() {
        let needs = |servers: &[&str]| {
            let hosts = servers.iter().map(|it| it.split(' ').map(String::from).collect());
            needs_ipv6(Vec::from_iter(hosts).iter())
        };
        assert!(!needs(&["10.0.0.1 2001:db8::1", "10.0.0.2 2001:db8::2"]));
        assert!(!needs(&["100.64.0.1", "lb1.example"]));
        assert!(needs(&["10.0.0.1 2001:db8::1", "2001:db8::2"]));
        assert!(needs(&["100.64.0.1 [2001:db8::1]"]));
    }
}
