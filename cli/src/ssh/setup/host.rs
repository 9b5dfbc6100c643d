//! Servers to set up, as the command line or an inventory names them.

use std::net::{IpAddr, ToSocketAddrs as _};

use baton_mesh::trust::certificate::MemberRole;

use crate::ssh::login::Login;
use crate::ssh::without_user;

/// Server to set up.
#[derive(Debug, PartialEq, Eq)]
pub struct Host {
    /// Login on the server.
    pub login: Login,
    /// Role of the server in the mesh.
    pub role: MemberRole,
    /// Configuration that an inventory has for the server.
    pub config: Option<String>,
    /// Name that the server is to get in place of its host name.
    pub name: Option<baton_base::id::NodeName>,
}

impl Host {
    /// Returns a server that is named like a destination of `ssh`.
    pub fn named(destination: &str, role: MemberRole) -> Self {
        Self { login: destination.into(), role, config: None, name: None }
    }

    /// Returns whether this is the server on which the command runs, by its names and addresses. An inventory has that
    /// server, too.
    pub fn is_here(&self) -> bool {
        let system = rustix::system::uname();
        let own_name = system.nodename().to_string_lossy();
        let address = without_user(&self.login.destination);
        if own_name == self.login.host || own_name == address {
            return true;
        }
        let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
        let is_own = |ip: IpAddr| match ip.is_loopback() {
            // Another port of this machine may lead to a virtual machine, or through a tunnel.
            true => self.login.port.is_none(),
            false => interfaces.iter().any(|interface| interface.ip() == ip),
        };
        let found = (address, 0).to_socket_addrs();
        found.is_ok_and(|mut found| found.any(|address| is_own(address.ip())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_server_is_known_by_its_name_and_its_addresses() {
        let is_here = |destination: &str| Host::named(destination, MemberRole::Member).is_here();
        let own_name = rustix::system::uname().nodename().to_string_lossy().into_owned();
        assert!(is_here(&own_name));
        assert!(is_here(&format!("admin@{own_name}")));
        assert!(is_here("127.0.0.1"));
        // An address that is reserved for documentation.
        assert!(!is_here("192.0.2.1"));
    }

    #[test]
    fn a_virtual_machine_behind_a_port_of_this_server_is_another_server() {
        let mut host = Host::named("127.0.0.1", MemberRole::Member);
        host.login.port = Some(2222);
        assert!(!host.is_here());
    }
}
