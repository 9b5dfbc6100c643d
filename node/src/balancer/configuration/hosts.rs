//! Addresses of the hosts that a configuration names.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, ToSocketAddrs as _};

/// Returns a function that looks each host up once. An address of this machine also stands for the loopback addresses, by which HAProxy
/// may reach a service beside it.
pub fn lookup() -> impl Fn(&str) -> Vec<IpAddr> {
    let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
    let own = Vec::from_iter(
        interfaces.iter().map(if_addrs::Interface::ip).filter(|it| !it.is_loopback()),
    );
    let known = RefCell::new(BTreeMap::new());
    move |host: &str| {
        let resolve = || {
            let found = (host, 0).to_socket_addrs().into_iter().flatten();
            let mut found = Vec::from_iter(found.map(|it| it.ip().to_canonical()));
            if found.iter().any(|it| own.contains(it)) {
                found.extend([IpAddr::from(Ipv4Addr::LOCALHOST), Ipv6Addr::LOCALHOST.into()]);
            }
            found
        };
        known.borrow_mut().entry(host.to_owned()).or_insert_with(resolve).clone()
    }
}
