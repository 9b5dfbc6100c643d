//! Finds the addresses that NAT gives the two ends of an ssh connection. A server sees only the
//! addresses of its interfaces, and servers in other networks cannot reach those.

use std::net::{IpAddr, ToSocketAddrs as _};

use baton_api::exit::CommandError;

use super::config::SshConfig;
use super::{Input, SshSession};

#[derive(Debug, Default, PartialEq, Eq)]
pub struct ExternalAddresses {
    /// Address that ssh has connected to, if the connection has arrived at another one.
    pub server: Option<IpAddr>,
    /// Address at which the server sees this machine.
    pub client: Option<IpAddr>,
}

impl SshSession {
    pub fn external_addresses(&self) -> Result<ExternalAddresses, CommandError> {
        // Not as root, because sudo drops the variable.
        let print_ends = self.ssh("echo \"$SSH_CONNECTION\"", "-T");
        let ends = self.run_to_completion(print_ends, None, Input::Empty)?.stdout;
        let resolve = |host: &str| {
            let sockets = tokio::task::block_in_place(|| (host, 0).to_socket_addrs());
            sockets.into_iter().flatten().map(|it| it.ip()).collect()
        };
        Ok(compare(super::last_line(&ends), &self.config, resolve).unwrap_or_default())
    }
}

/// Compares the ends of the connection as the server sees them with the output of `ssh -G`.
fn compare(
    ends: &str,
    config: &SshConfig,
    resolve: impl Fn(&str) -> Vec<IpAddr>,
) -> Option<ExternalAddresses> {
    let option = |name| config.get(name);
    let [client, _, server, port] = Vec::from_iter(ends.split(' ')).try_into().ok()?;
    let parse = |text: &str| text.parse::<IpAddr>().ok().map(|ip| ip.to_canonical());
    let (client, server) = (parse(client)?, parse(server).filter(|it| !it.is_loopback())?);
    // A forwarded port, as of a virtual machine, says nothing about the mesh's port.
    if option("port")? != port {
        return None;
    }
    let targets = resolve(option("hostname")?);
    let is_candidate = |ip: &&IpAddr| !ip.is_loopback() && ip.is_ipv4() == server.is_ipv4();
    let is_direct = option("proxyjump").or(option("proxycommand")).is_none();
    Some(ExternalAddresses {
        server: targets.iter().find(is_candidate).copied().filter(|_| !targets.contains(&server)),
        client: is_direct.then_some(client),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server_address(resolved: &str, ends: &str, config: &str) -> Option<String> {
        let resolve = |_: &str| resolved.split(' ').flat_map(str::parse).collect();
        Some(compare(ends, &SshConfig(config.to_owned()), resolve)?.server?.to_string())
    }

    #[test]
    fn address_counts_only_if_nat_leads_it_to_the_same_port() {
        let (ends, config) =
            ("192.0.2.9 50000 172.31.0.5 22", "user dev\nhostname web1\nport 22\n");
        assert_eq!(server_address("2001:db8::5 192.0.2.5", ends, config).unwrap(), "192.0.2.5");
        assert_eq!(server_address("192.0.2.5 172.31.0.5", ends, config), None);
        assert_eq!(server_address("127.0.0.1", ends, config), None);
        assert_eq!(server_address("", ends, config), None);
        assert_eq!(server_address("192.0.2.5", ends, "hostname web1\nport 2222\n"), None);
        assert_eq!(server_address("192.0.2.5", "127.0.0.1 50000 127.0.0.1 22", config), None);
        assert_eq!(server_address("192.0.2.5", "", config), None);
    }

    #[test]
    fn address_of_a_jump_host_is_not_taken_for_this_machine() {
        let client = |config: &str| {
            compare("192.0.2.9 1 10.0.0.5 22", &SshConfig(config.to_owned()), |_| vec![])
                .unwrap()
                .client
        };
        assert_eq!(client("hostname web1\nport 22\n"), "192.0.2.9".parse().ok());
        assert_eq!(client("hostname web1\nport 22\nproxyjump gate\n"), None);
    }
}
