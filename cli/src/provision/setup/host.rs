//! Servers to set up, as the command line or an inventory names them.

use std::net::{IpAddr, ToSocketAddrs as _};

use baton_mesh::trust::certificate::MemberRole;

use crate::ssh::login::Login;
use crate::ssh::without_user;

#[derive(Debug, PartialEq, Eq)]
pub struct SetupHost {
    pub login: Login,
    pub role: MemberRole,
    /// Text of the `node.toml` from the inventory, if it has one.
    pub config: Option<String>,
    /// Node name to use instead of the host name.
    pub name: Option<baton_base::id::NodeName>,
}

impl SetupHost {
    pub fn from_destination(destination: &str, role: MemberRole) -> Self {
        Self { login: destination.into(), role, config: None, name: None }
    }

    /// Returns whether this host is the machine that runs the command, judging by its names and
    /// addresses. An inventory usually lists that machine too.
    pub fn is_local(&self) -> bool {
        let system = rustix::system::uname();
        let local_name = system.nodename().to_string_lossy();
        let address = without_user(&self.login.destination);
        if local_name == self.login.host || local_name == address {
            return true;
        }
        let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
        let is_local_ip = |ip: IpAddr| match ip.is_loopback() {
            // A custom port on loopback may lead to a virtual machine, or through a tunnel.
            true => self.login.port.is_none(),
            false => interfaces.iter().any(|interface| interface.ip() == ip),
        };
        let resolved = (address, 0).to_socket_addrs();
        resolved.is_ok_and(|mut resolved| resolved.any(|address| is_local_ip(address.ip())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_host_is_recognized_by_name_and_address() {
        let is_local = |destination: &str| {
            SetupHost::from_destination(destination, MemberRole::Member).is_local()
        };
        let local_name = rustix::system::uname().nodename().to_string_lossy().into_owned();
        assert!(is_local(&local_name));
        assert!(is_local(&format!("admin@{local_name}")));
        assert!(is_local("127.0.0.1"));
        // An address that is reserved for documentation.
        assert!(!is_local("192.0.2.1"));
    }

    #[test]
    fn loopback_with_a_custom_port_is_not_local() {
        let mut host = SetupHost::from_destination("127.0.0.1", MemberRole::Member);
        host.login.port = Some(2222);
        assert!(!host.is_local());
    }
}
