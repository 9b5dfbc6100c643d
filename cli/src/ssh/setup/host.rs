//! Servers to set up, as the command line or an inventory names them.

use std::net::{IpAddr, ToSocketAddrs as _};

use baton_mesh::trust::certificate::MemberRole;

use crate::ssh::login::Login;
use crate::ssh::without_user;

/// Server to set up.
#[derive(Debug, PartialEq, Eq)]
pub struct SetupHost {
    /// Login on the server.
    pub login: Login,
    /// Role of the server in the mesh.
    pub role: MemberRole,
    /// Configuration that an inventory has for the server.
    pub config: Option<String>,
    /// Name that the server is to get in place of its host name.
    pub name: Option<baton_base::id::NodeName>,
}

impl SetupHost {
    /// Returns a server that is named like a destination of `ssh`.
    pub fn from_destination(destination: &str, role: MemberRole) -> Self {
        Self { login: destination.into(), role, config: None, name: None }
    }

    /// Returns whether this is the server on which the command runs, by its names and addresses. An inventory has that
    /// server, too.
    pub fn is_local(&self) -> bool {
        let system = rustix::system::uname();
        let local_name = system.nodename().to_string_lossy();
        let address = without_user(&self.login.destination);
        if local_name == self.login.host || local_name == address {
            return true;
        }
        let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
        let is_local_ip = |ip: IpAddr| match ip.is_loopback() {
            // Another port of this machine may lead to a virtual machine, or through a tunnel.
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
