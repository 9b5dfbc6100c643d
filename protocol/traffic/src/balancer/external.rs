//! Settings for a group behind an *external balancer*, such as a cloud load balancer. Each server
//! runs its own nginx in front of its two slots (the places for the old and the new instance of the
//! service).
//!
//! Each member is the watcher of its own nginx, and only that watcher counts for the member: see
//! `Group::watchers_of`. The nginx site and its grant are the same as for a group with domains.

use core::fmt;
use core::net::IpAddr;
use core::str::FromStr;
use core::time::Duration;
use std::collections::BTreeSet;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use baton_base::text;

/// Maximum number of networks of an external balancer.
pub const NETWORKS_MAX: usize = 64;

/// Path of the external balancer's health check.
pub const HEALTH_PATH: &str = "/baton-health";

/// Time that an external balancer gets to take a server out of rotation, unless the release sets
/// one. AWS's balancer needs 60 s by default.
pub const DEREGISTRATION_DELAY: Duration = Duration::from_secs(75);

/// Time that an external balancer gets to put a server back into rotation. AWS's balancer needs
/// 150 s by default.
pub const REGISTRATION_DELAY: Duration = Duration::from_secs(165);

/// Outer balancer of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemas", schemars(rename = "Behind"))]
pub struct ExternalBalancer {
    /// Networks from which it connects. Only their word on a client's address and scheme counts.
    pub networks: BTreeSet<IpNetwork>,
    /// Port at which nginx takes its requests.
    pub port: u16,
}

impl ExternalBalancer {
    /// Validates the settings. `slots` are the two ports of the service, which must differ from
    /// nginx's port. The error is a message for the user.
    pub fn check(&self, slots: [Option<u16>; 2]) -> Result<(), String> {
        if !(1..=NETWORKS_MAX).contains(&self.networks.len()) {
            return Err(format!("--behind takes 1 to {NETWORKS_MAX} addresses or networks"));
        }
        if slots.contains(&None) {
            return Err("nginx needs the two ports of the service: add --port".to_owned());
        }
        if self.port == 0 || slots.contains(&Some(self.port)) {
            return Err(format!(
                "nginx and the service cannot both have port {}. Choose another --front-port",
                self.port
            ));
        }
        Ok(())
    }

    /// Returns the networks as the value of `--behind`.
    pub fn to_flag_value(&self) -> String {
        IpNetwork::join(&self.networks)
    }
}

/// Range of IP addresses, such as `10.0.0.0/16`, or a single one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(try_from = "String", into = "String")]
#[cfg_attr(feature = "schemas", schemars(rename = "Network"))]
pub struct IpNetwork(#[cfg_attr(feature = "schemas", schemars(with = "String"))] IpNet);

impl FromStr for IpNetwork {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let single_address =
            text.trim_matches(['[', ']']).parse::<IpAddr>().ok().map(|it| it.to_canonical().into());
        match single_address.or_else(|| text.parse::<IpNet>().ok()) {
            Some(network)
                if network.prefix_len() == 0
                    || network.max_prefix_len() == network.prefix_len()
                        && network.addr().is_unspecified() =>
            {
                Err(format!(
                    "with {text}, any client could claim another address. Name the network from \
                     which the balancer connects"
                ))
            }
            Some(network) => Ok(Self(network.trunc())),
            None => Err(format!(
                "{:?} is no IP address, and no network such as 10.0.0.0/16. Name those from \
                 which the balancer connects",
                text::shorten(text, 60)
            )),
        }
    }
}

impl IpNetwork {
    /// Returns the networks as the value of an option.
    pub fn join(networks: &BTreeSet<Self>) -> String {
        Vec::from_iter(networks.iter().map(Self::to_string)).join(",")
    }

    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.contains(&address)
    }
}

impl From<IpAddr> for IpNetwork {
    fn from(address: IpAddr) -> Self {
        Self(address.into())
    }
}

impl fmt::Display for IpNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.prefix_len() == self.0.max_prefix_len() {
            self.0.addr().fmt(f)
        } else {
            self.0.fmt(f)
        }
    }
}

impl TryFrom<String> for IpNetwork {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<IpNetwork> for String {
    fn from(network: IpNetwork) -> Self {
        network.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn network_is_normalized() {
        for (typed, clean) in [
            ("10.0.3.7/16", "10.0.0.0/16"),
            ("10.0.0.2/32", "10.0.0.2"),
            ("[FD00::1]", "fd00::1"),
            ("::ffff:10.0.0.2", "10.0.0.2"),
        ] {
            assert_eq!(typed.parse::<IpNetwork>().unwrap().to_string(), clean);
        }
    }

    #[test]
    fn catch_all_networks_and_nginx_syntax_are_rejected() {
        for bad in [
            "0.0.0.0/0",
            "::/0",
            "0.0.0.0",
            "lb.example",
            "10.0.0.1;",
            "10.0.0.1\n",
            "10.0.0.0/33",
            "",
        ] {
            assert!(bad.parse::<IpNetwork>().is_err(), "{bad:?}");
        }
    }
}
